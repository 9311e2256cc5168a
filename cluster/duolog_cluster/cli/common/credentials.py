"""The options with which the commands connect and log in, and their typed form `ConnectionOptions`.

A login comes from one source: the flags, else the variables or the profile. Only a missing password
can come from another source. Passwords are never arguments, which all users of a machine can read.
"""

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from ...security import logins
from .profiles import Inherited, default_of

PASSWORD_VARIABLE: Final = logins.PASSWORD_VARIABLE
_FLAGS: Final = {
    "security_protocol": (
        "security.protocol",
        "NAME",
        (
            "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL (default: SASL_SSL with a user or token, "
            "SSL with only certificates, and PLAINTEXT otherwise)"
        ),
    ),
    "sasl_mechanism": (
        "sasl.mechanism",
        "NAME",
        "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 (default) or OAUTHBEARER",
    ),
    "sasl_plain_username": ("sasl.username", "NAME", "user name for PLAIN or SCRAM authentication"),
    "ssl_cafile": ("ssl.ca.location", "FILE", "CA certificates to trust (default: the system's)"),
    "ssl_certfile": ("ssl.certificate.location", "FILE", "client certificate for mutual TLS"),
    "ssl_keyfile": (
        "ssl.key.location",
        "FILE",
        "client private key, if it is not in the certificate file",
    ),
}
"""Option -> librdkafka's name of the setting, placeholder, help text."""
_SETTINGS: Final = {name: setting for name, (setting, *_) in _FLAGS.items()} | logins.FILES


def add_credentials(to: argparse.ArgumentParser, *, for_zkserver: bool = False) -> None:
    """Add the options for brokers or for zkservers."""
    group = to.add_argument_group("security")
    group.add_argument(
        "--command-config",
        default=default_of("DUOLOG_COMMAND_CONFIG"),
        metavar="FILE",
        help="Java or librdkafka client properties file; command-line options override it "
        "(default: $DUOLOG_COMMAND_CONFIG)",
    )
    add_login(group, for_zkserver=for_zkserver)


def add_login(group: argparse._ActionsContainer, *, for_zkserver: bool = False) -> None:
    """Add the options of `add_credentials` except the file of settings."""
    for name, (_, placeholder, text) in _FLAGS.items():
        if name.startswith("ssl") or not for_zkserver:
            group.add_argument(f"--{name.replace('_', '-')}", metavar=placeholder, help=text)
    if for_zkserver:
        group.add_argument(
            "--digest-file",
            metavar="FILE",
            help="file containing USER:PASSWORD for digest authentication",
        )
    else:
        text = f"file containing the password (default: the value of ${PASSWORD_VARIABLE})"
        group.add_argument("--sasl-password-file", metavar="FILE", help=text)
        group.add_argument(
            "--sasl-token-file", metavar="FILE", help="file containing an OAuth token"
        )


@dataclass
class ConnectionOptions:
    """The address of the brokers, and the sources of a login. The methods raise ConfigError."""

    bootstrap_servers: str = ""
    command_config: str = ""
    wire_protocol: str = "auto"
    settings: Mapping[str, str] = field(default_factory=dict)
    """The options of `add_login` under librdkafka's names. Those of a profile are `Inherited`."""
    properties: Mapping[str, str] = field(default_factory=dict)
    """Settings that a script of Kafka adds to those of `command_config`."""
    auth: Sequence[tuple[str, str]] = ()
    reads_password_variable: bool = True
    """False for a second cluster, because the variable has the password of the first."""

    @cached_property
    def file(self) -> dict[str, str]:
        """The settings of `command_config`, which is read once, because it can be a pipe."""
        from duolog.client_config import read_properties

        return read_properties(self.command_config) if self.command_config else {}

    @cached_property
    def client_arguments(self) -> dict[str, Any]:
        """The address and the credentials for a client of the brokers."""
        login = logins.client_arguments(
            *self._sources(), reads_variable=self.reads_password_variable
        )
        return login | self._address()

    def server_arguments(self) -> dict[str, Any]:
        """Like `client_arguments`, for a server whose users bring their own credentials."""
        return logins.server_arguments(*self._sources()) | self._address()

    def zk_arguments(self) -> dict[str, Any]:
        """Return the credentials for `ZkClient`."""
        return logins.zk_arguments(*self._sources(), self.auth)

    def _sources(self) -> tuple[logins.Source, logins.Source]:
        stored = {k: v for k, v in self.settings.items() if isinstance(v, Inherited)}
        given = {**self.properties} | {k: v for k, v in self.settings.items() if k not in stored}
        if isinstance(self.command_config, Inherited):
            return logins.Source({}, given), logins.Source(self.file, stored)
        return logins.Source(self.file, given), logins.Source({}, stored)

    def _address(self) -> dict[str, Any]:
        forced = {} if self.wire_protocol == "auto" else {"wire_protocol": self.wire_protocol}
        return {"bootstrap_servers": self.bootstrap_servers, **forced}


def connection_of(given: Mapping[str, Any]) -> ConnectionOptions:
    """Collect the options that `add_bootstrap` or `add_credentials` has added to a parser."""
    settings = {setting: given[name] for name, setting in _SETTINGS.items() if given.get(name)}
    if (user := given.get("sasl_plain_username")) == "" and not isinstance(user, Inherited):
        settings["sasl.username"] = ""  # an unset variable of a script must select no other user
    return ConnectionOptions(
        bootstrap_servers=given.get("bootstrap_servers") or "",
        command_config=given.get("command_config") or "",
        wire_protocol=given.get("wire_protocol") or "auto",
        settings=settings,
        auth=given.get("auth", ()),
    )
