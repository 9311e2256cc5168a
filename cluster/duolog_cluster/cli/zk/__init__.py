"""`duolog zk COMMAND`: read and change znodes, show the state of an ensemble.

This module defines the common options and the format of errors. The modules `verbs`, `quota`,
`status` and `subtree_copy` define and implement the subcommands.

With `--json`, stdout contains only JSON. Most subcommands print one value; those with continuous
output, such as `watch`, print one value per line. An error is then a JSON object on stderr.
"""

import argparse
import json
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import Final

from duolog import ZkClient
from duolog_protocol.errors import ConfigError, Error, ZkError
from duolog_protocol.zk.zk_messages import COMMAND_CLIENT_NAME
from duolog_runtime.settings.problems import UsageError

from ..common import add_wire_protocol, add_zookeeper, parser, run_async, sentence
from ..common.credentials import add_credentials
from ..common.notices import notice
from ..common.profiles import add_profile
from ..common.times import seconds
from ..common.waiting import zk_connected
from ..remedies import rendered
from .quota import add_quota
from .status import add_reconfig, add_status
from .subtree_copy import add_copy
from .verbs import add_reads, add_writes

Action = Callable[[ZkClient, argparse.Namespace], Awaitable[None]]

_ROOT_BY_DEFAULT: Final = {"ls", "tree", "count", "ephemerals", "sync"}


def run(words: Sequence[str]) -> int:
    """Run one subcommand and return the exit status."""
    options = _parser().parse_args(words)
    try:
        if not 0.001 <= options.session_timeout <= 2_000_000:
            raise UsageError(
                "--session-timeout",
                options.session_timeout,
                f"--session-timeout must be between 1ms and 23d, not {options.session_timeout:g}s",
            )
        if options.verb == "status":
            return int(run_async(options.action(options)))
        run_async(_with_client(options))
    except Error as error:
        if not options.json:
            raise
        shown = {"error": type(error).__name__, "message": rendered(str(error))}
        code = {"code": int(error.code)} if isinstance(error, ZkError) else {}
        print(json.dumps(shown | code), file=sys.stderr)
        return 2 if isinstance(error, ConfigError) else 1
    return 0


async def _with_client(options: argparse.Namespace) -> None:
    client = ZkClient(
        options.zookeeper,
        session_timeout=options.session_timeout,
        wire_protocol=options.wire_protocol,
        client_name=COMMAND_CLIENT_NAME,
        **options.connection.zk_arguments(),
    )
    async with zk_connected(client, options.zookeeper, as_json=options.json) as zk:
        text = _waits_for(options)
        with notice(text, as_json=options.json) if text else nullcontext():
            await options.action(zk, options)


def _waits_for(options: argparse.Namespace) -> str | None:
    """Return the notice for a subcommand that takes over a second; None if it has its own."""
    ends = "press Ctrl-C to stop"
    if options.verb == "lock":
        return None
    if options.verb == "create" and options.ephemeral:
        return f"keeping the session of {options.path} open; {ends}"
    if options.verb == "watch" or getattr(options, "watch", False):
        return f"waiting for a change to {options.path}; {ends}"
    return f"waiting for a response from a zkserver at {options.zookeeper}"


def _credential(text: str) -> tuple[str, str]:
    scheme, colon, credential = text.partition(":")
    if not scheme or not colon:
        raise argparse.ArgumentTypeError(
            "must be SCHEME:CREDENTIAL, for example digest:user:password"
        )
    return scheme, credential


def _common() -> argparse.ArgumentParser:
    common = argparse.ArgumentParser(add_help=False)
    add_zookeeper(common)
    add_profile(common)
    add_wire_protocol(common, "zookeeper")
    common.add_argument("--json", action="store_true", help="print JSON")
    common.add_argument(
        "--auth",
        action="append",
        default=[],
        type=_credential,
        metavar="SCHEME:CREDENTIAL",
        help="authenticate first, for example with digest:user:password or sasl:user:password; "
        "repeatable. Command-line arguments are visible to other users, so prefer --digest-file",
    )
    common.add_argument(
        "--session-timeout",
        type=seconds,
        default=10.0,
        metavar="SECONDS",
        help="requested session timeout (default %(default)g)",
    )
    add_credentials(common, for_zkserver=True)
    return common


def _parser() -> argparse.ArgumentParser:
    command = parser("zk", "Read and change znodes, and show the status of an ensemble.")
    verbs = command.add_subparsers(required=True, metavar="COMMAND")
    common = _common()

    def verb(name: str, text: str, action: Action, *, path: bool = True) -> argparse.ArgumentParser:
        each = verbs.add_parser(name, help=text, description=sentence(text), parents=[common])
        if path:
            optional = "?" if name in _ROOT_BY_DEFAULT else None
            meaning = "path of the znode" + (" (default: /)" if optional else "")
            each.add_argument("path", metavar="PATH", nargs=optional, default="/", help=meaning)
        each.set_defaults(action=action, verb=name)
        return each

    add_reads(verb)
    add_writes(verb)
    add_copy(verb)
    add_reconfig(verb)
    add_quota(verbs, common)
    add_status(verbs, common)
    return command
