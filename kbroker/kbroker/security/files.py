"""Reads the files that the security settings name: the users' passwords, keys and certificates.

An error message never contains the content of such a file.
"""

import os

from duolog_protocol.errors import ConfigError
from duolog_runtime.logs import Logger
from duolog_runtime.security.certificate_rules import Usage
from duolog_runtime.security.tls_context import StoreSecrets, TlsFiles, enabled_versions
from duolog_runtime.security.users_file import read_users

from .pure.users import Users
from .settings import KafkaSecrets, ListenerSecurity


class UsersFile:
    """Keeps the passwords equal to `sasl_users_file`. An invalid new content is ignored."""

    def __init__(self, path: str, users: Users, log: Logger) -> None:
        """Raises ConfigError."""
        self._path = path
        self._users = users
        self._log = log
        self._read_state = self._state()
        if path:
            self._read()

    def _read(self) -> None:
        passwords = self._users.passwords = read_users(self._path)
        if padded := [user for user, text in passwords.items() if text != text.strip()]:
            self._log.warning("passwords_begin_or_end_with_spaces", users=padded[:10])

    def current(self) -> Users:
        """Return the users, after reading the file again if it has changed."""
        if (state := self._state()) != self._read_state:
            self._read_state = state
            try:
                self._read()
            except ConfigError as error:
                self._log.warning("users_file_not_read", reason=str(error))
        return self._users

    def _state(self) -> tuple[int, ...]:
        try:
            found = os.stat(self._path)
        except OSError:
            return ()
        return found.st_ctime_ns, found.st_size, found.st_ino


def store_secrets(
    secrets: KafkaSecrets | None, listener: str = "", prefix: str = "ssl."
) -> StoreSecrets:
    """Return the passwords and PEM texts of a listener, or of the settings with a prefix."""
    stores = secrets.stores if secrets else {}
    names = [prefix + each.replace("_", ".") for each in StoreSecrets._fields]
    return StoreSecrets(*[stores.get((listener, e), stores.get(("", e), "")) for e in names])


def certificate_usages(files: TlsFiles, *, is_inter_broker: bool) -> tuple[Usage, ...]:
    """Return the roles in which a broker presents the certificate of a listener."""
    if is_inter_broker and files.client_auth != "none":
        return ("serverAuth", "clientAuth")
    return ("serverAuth",)


def tls_files(secrets: KafkaSecrets | None, listener: ListenerSecurity) -> TlsFiles:
    """Return the files of a listener."""
    mode = listener.ssl_client_auth
    return TlsFiles(
        listener.ssl_keystore_location,
        listener.ssl_key_location,
        listener.ssl_key_password_file,
        listener.ssl_truststore_location,
        "need" if mode == "required" else "want" if mode == "requested" else "none",
        prefix="ssl_",
        secrets=store_secrets(secrets, listener.name),
        versions=enabled_versions("ssl_enabled_protocols", listener.ssl_enabled_protocols),
        checks_mode=secrets is None,  # Kafka's images mount keys that all can read
    )
