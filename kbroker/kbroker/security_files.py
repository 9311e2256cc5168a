"""Reads the files that the security settings name. Errors never contain their content."""

from __future__ import annotations

import os
from ssl import SSLContext
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.logs import Logger
from duolog_runtime.tls_context import TlsFiles, server_tls_context
from duolog_runtime.users_file import read_users

from .access.users import Users
from .security_config import ListenerSecurity

__all__ = ["UsersFile", "listener_context", "read_users", "tls_files"]

_JAVA_KEYSTORES: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
_PKCS12_VERSION: Final = b"\x02\x01\x03"
_SETTINGS: Final = {
    "ssl_certificate_file": "ssl_keystore_location",
    "ssl_key_file": "ssl_key_location",
    "ssl_ca_file": "ssl_truststore_location",
}


class UsersFile:
    """Keeps the passwords equal to `sasl_users_file`. An invalid new content is ignored."""

    def __init__(self, path: str, users: Users, log: Logger) -> None:
        """Raises ConfigError."""
        self._path = path
        self._users = users
        self._log = log
        self._read_state = self._state()
        if path:
            users.passwords = read_users(path)

    def current(self) -> Users:
        """Return the users, after reading the file again if it has changed."""
        if (state := self._state()) != self._read_state:
            self._read_state = state
            try:
                self._users.passwords = read_users(self._path)
            except ConfigError as error:
                self._log.warning("users_file_not_read", reason=str(error))
        return self._users

    def _state(self) -> tuple[int, ...]:
        try:
            found = os.stat(self._path)
        except OSError:
            return ()
        return found.st_ctime_ns, found.st_size, found.st_ino


def listener_context(files: TlsFiles) -> SSLContext:
    """Return the context of a listener. Raises ConfigError with the broker's name of a setting."""
    try:
        return server_tls_context(files)
    except ConfigError as error:
        rule = error.rule.replace("must not be encrypted", "needs ssl_key_password_file")
        raise ConfigError(_SETTINGS.get(error.field, error.field), error.value, rule) from None


def tls_files(listener: ListenerSecurity) -> TlsFiles:
    """Return the files of a listener. Raises ConfigError for a file in one of Java's formats."""
    _refuse_java_format("ssl_keystore_location", listener.ssl_keystore_location, "-nodes")
    _refuse_java_format("ssl_truststore_location", listener.ssl_truststore_location, "-nokeys")
    mode = listener.ssl_client_auth
    return TlsFiles(
        listener.ssl_keystore_location,
        listener.ssl_key_location,
        listener.ssl_key_password_file,
        listener.ssl_truststore_location,
        "need" if mode == "required" else "want" if mode == "requested" else "none",
        prefix="ssl_",
    )


def _refuse_java_format(setting: str, path: str, option: str) -> None:
    from shlex import quote

    try:
        with open(path, "rb") as file:
            start = file.read(8)
    except OSError:
        return  # loading the file reports the error
    source, kind, first = quote(path), "PKCS#12", ""
    if start.startswith(_JAVA_KEYSTORES):
        source, kind = quote(f"{path}.p12"), "JKS"
        first = f"keytool -importkeystore -srckeystore {quote(path)} -destkeystore {source} "
        first += "-deststoretype PKCS12 && "
    elif not (start.startswith(b"\x30") and _PKCS12_VERSION in start):
        return
    command = f"{first}openssl pkcs12 -in {source} {option} -out {quote(f'{path}.pem')}"
    raise ConfigError(setting, path, f"is a {kind} file; convert it to PEM: {command}")
