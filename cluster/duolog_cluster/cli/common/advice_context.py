"""Chooses the options that a printed command needs to reach the same cluster as the running one."""

import os
import re
import sys
from collections.abc import Mapping
from typing import Final

from duolog_protocol.remedies import SOME_ADDRESS, Context

from ..output import without_password
from .profiles import KEYS, VARIABLE, Fallback, Inherited

_ADDRESS_FLAGS: Final = {"bootstrap_servers": "-b", "zookeeper": "-z"}
_FOR_BOTH_SERVERS: Final = ("profile", "command_config")
_LEFT_OUT: Final = ("registry", "wire_protocol")
_PIPE: Final = r"/dev/stdin|/.*/fd/\d+"
"""A path that the next command cannot read again."""


def context_of(given: Mapping[str, object]) -> Context:
    """Return the context of parsed options that no profile has completed yet."""
    own = next((name for name in _ADDRESS_FLAGS if name in given), None)
    if own is None:
        return Context()

    values = _chosen(given, own)
    return Context(
        broker_options=_options(values, "bootstrap_servers", own),
        zk_options=_options(values, "zookeeper", own),
    )


def _chosen(given: Mapping[str, object], own: str) -> dict[str, str]:
    """Return the options that the user has chosen for this call."""
    flags: dict[str, str] = {}
    variables: dict[str, str] = {}
    for name in ("profile", *KEYS):
        value = given.get(name)
        if name not in _LEFT_OUT and isinstance(value, str) and not isinstance(value, Fallback):
            (variables if isinstance(value, Inherited) else flags)[name] = value
    if given.get("auth"):
        flags.setdefault("digest_file", "FILE")  # the value of --auth contains a password

    # A script keeps its environment, but a person may have set a variable for one command only.
    is_for_person = sys.stderr is not None and sys.stderr.isatty()
    if not is_for_person or flags.keys() & {"profile", own}:
        return flags
    values = variables | flags
    if not values.keys() & {own, "command_config"} and os.environ.get(VARIABLE):
        return {"profile": os.environ[VARIABLE], **flags}
    return values


def _options(values: Mapping[str, str], address: str, own: str) -> tuple[str, ...]:
    """Return the options for one kind of server. The running command talks to the kind `own`."""
    if address == own:
        kept = {k: v for k, v in values.items() if k == own or k not in _ADDRESS_FLAGS}
    else:
        # Brokers and zkservers have separate logins. If we lack the other's address, a
        # placeholder keeps the command away from the shell's default cluster.
        kept = {k: v for k, v in values.items() if k in (address, *_FOR_BOTH_SERVERS)}
        if own in values or ("command_config" in values and "profile" not in values):
            kept.setdefault(address, SOME_ADDRESS)

    words: list[str] = []
    for name, value in kept.items():
        if name in _ADDRESS_FLAGS:
            words += [_ADDRESS_FLAGS[name], without_password(value)]
        else:
            shown = "FILE" if re.fullmatch(_PIPE, value) else value
            words += [f"--{name.replace('_', '-')}", shown]
    return tuple(words)
