"""Converts the users of Kafka's PlainLoginModule to the content of `sasl_users_file`.

Kafka has separate users for each listener, and kbroker one list. A conversion that would give a
user more access than Kafka does is refused. Errors never show a password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.config import require
from duolog_runtime.properties import HIDDEN, JAAS_OPTION, unescaped
from duolog_runtime.text_files import read_small_text

from .security_config import listener_security, split

if TYPE_CHECKING:
    from ..config import BrokerConfig

FILE_SETTING: Final = "java.security.auth.login.config"
USERS_FILE: Final = "jaas-users"
"""File in the data directory, which each start replaces."""
_QUOTED: Final = r'"(?:\\.|[^"\\])*"'
_OTHERWISE: Final = "write lines USER=PASSWORD into a file, and set sasl.users.file"


def is_jaas(name: str) -> bool:
    """Return whether this module converts a setting."""
    pattern = r"listener\.name\..+\.plain\.sasl\.jaas\.config"
    return name == FILE_SETTING or re.fullmatch(pattern, name) is not None


def converted(given: Mapping[str, str], config: BrokerConfig) -> dict[str, str]:
    """Write the users file, and return the fields of `BrokerConfig` for it. Raises ConfigError."""
    sections = _sections(given[FILE_SETTING]) if FILE_SETTING in given else {}
    options: dict[str, dict[str, str]] = {}
    for name, listener in listener_security(config).items():
        if not listener.mechanisms:
            continue
        setting = f"listener.name.{name.lower()}.plain.sasl.jaas.config"
        text = given.get(setting) or given.get(setting.replace("_", "."))
        text = text or sections.get(f"{name.lower()}.KafkaServer") or sections.get("KafkaServer")
        modules = re.findall(r"(\w+LoginModule)\s", re.sub(_QUOTED, "", text or ""))
        rule = f"is converted only if each SASL listener has one PlainLoginModule: {_OTHERWISE}"
        is_plain = modules == ["PlainLoginModule"] and "PLAIN" in listener.mechanisms
        require(is_plain, setting, HIDDEN, rule)
        pairs = JAAS_OPTION.findall(text or "")
        options[name] = {key: unescaped(quoted) or bare for key, _, quoted, bare in pairs}
    if not options:
        rule = "protects nothing, because no listener has SASL: change a listener, or remove it"
        raise ConfigError("sasl.jaas.config", HIDDEN, rule)
    users, *others = (
        {key[5:]: value for key, value in each.items() if key.startswith("user_")}
        for each in options.values()
    )
    for holds, rule in (
        (not config.sasl_users_file, "cannot be combined with sasl.users.file"),
        (all(each == users for each in others), "must have the same users for all listeners"),
        (bool(users) and all(users.values()), 'needs user_NAME="PASSWORD" for each user'),
        (not re.search("[\r\n]", "".join(users.values())), "has a line break in a password"),
    ):
        require(holds, "sasl.jaas.config", HIDDEN, rule)
    fields = {"sasl_users_file": os.path.join(config.data, USERS_FILE)}
    if user := options.get(config.inter_broker_listener(), {}).get("username"):
        is_super = f"User:{user}" in split(config.super_users, ";")
        rule = f"must contain User:{user}, because the user of the brokers is exempt from ACLs"
        require(is_super or not config.authorizer_class_name, "super.users", HIDDEN, rule)
        fields["sasl_inter_broker_user"] = user
    _write(fields["sasl_users_file"], "".join(f"{key}={text}\n" for key, text in users.items()))
    return fields


def _sections(path: str) -> dict[str, str]:
    """Return the text of each section of a JAAS file, without comments."""
    text = read_small_text(FILE_SETTING, path)
    text = re.sub(rf"({_QUOTED})|//[^\n]*|/\*.*?\*/", lambda each: each[1] or " ", text, flags=re.S)
    return dict(re.findall(rf'([\w.-]+)\s*\{{((?:{_QUOTED}|[^"}}])*)\}}', text))


def _write(path: str, text: str) -> None:
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        with open(os.open(f"{path}.new", flags, 0o600), "w", encoding="utf-8") as file:
            os.fchmod(file.fileno(), 0o600)
            file.write(text)
        os.replace(f"{path}.new", path)
    except OSError as error:
        raise ConfigError("data", path, f"cannot be written: {error.strerror}") from error
