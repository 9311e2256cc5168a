"""The directory with the keys, passwords and settings of a secured cluster.

The table lists its subdirectories and what each contains:

    authority/     keys that issue certificates; no server needs them
    kbroker/       for each broker: settings.toml, its certificate, the initial users
    zkserver/      for each zkserver: settings.toml, its certificates
    credentials/   for the administrator: client.properties (Java, duolog), librdkafka.properties

Only the owner of the files can read them, and git ignores them.

The certificates with which the zkservers connect to each other come from a second certificate
authority, which is used for nothing else. The reason is that the ensemble admits any server that
has a certificate from that authority.
"""

import json
import os
import secrets
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from duolog.client_config import arguments_of, read_properties
from duolog_protocol.errors import ConfigError
from duolog_runtime.disk.files import replace_durably
from duolog_runtime.security.users_file import read_users
from duolog_runtime.settings.problems import UsageError

if TYPE_CHECKING:
    from .certificates import Authority

ADMIN: Final = "admin"
BROKER: Final = "kbroker"
MECHANISM: Final = "SCRAM-SHA-512"
_LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_FILES: Final = {
    "authority": ("*.key.pem", "hosts"),
    "kbroker": ("settings.toml", "keystore.pem", "ca.pem", "users"),
    "zkserver": ("settings.toml", "keystore.pem", "ca.pem", "peer-keystore.pem", "peer-ca.pem"),
    "credentials": ("ca.pem", "*.keystore.pem", "*.properties"),
}
_SCRAM_MODULE: Final = "org.apache.kafka.common.security.scram.ScramLoginModule"


class SecurityFiles:
    """Creates and reads the files. They name each other by paths that begin with `directory`."""

    def __init__(self, directory: str | Path) -> None:
        self.directory = Path(directory)
        self.kbroker_config = self._path("kbroker/settings.toml")
        self.zkserver_config = self._path("zkserver/settings.toml")
        self.ca_file = self._path("credentials/ca.pem")
        self.java_config = self._path("credentials/client.properties")
        self.librdkafka_config = self._path("credentials/librdkafka.properties")
        self._users_file = self._path("kbroker/users")

    def create(
        self,
        hosts: Iterable[str] = (),
        bootstrap_servers: str = "",
        admin_password: str | None = None,
    ) -> None:
        """Write all files with new certificates. Raises ConfigError, OSError.

        The authorities and hosts of earlier calls stay, and without `admin_password` the users.
        """
        self._require_own_files()
        self._hide_from_git()
        hosts_file = self.directory / "authority/hosts"
        earlier = hosts_file.read_text().split() if hosts_file.exists() else []
        names = dict.fromkeys([*_LOCAL_HOSTS, *earlier, *hosts])
        authority, peers = self._authority("ca"), self._authority("peer-ca")
        for name, text in {
            "kbroker/keystore.pem": authority.issue(BROKER, names),
            "kbroker/ca.pem": authority.certificate,
            "kbroker/settings.toml": _toml(self.broker_settings() | self._zookeeper_settings()),
            "zkserver/keystore.pem": authority.issue("zkserver", names),
            "zkserver/ca.pem": authority.certificate,
            "zkserver/peer-keystore.pem": peers.issue("zkserver", names),
            "zkserver/peer-ca.pem": peers.certificate,
            "zkserver/settings.toml": _toml(self._zkserver_settings()),
            "credentials/ca.pem": authority.certificate,
            "authority/hosts": "".join(f"{each}\n" for each in names),
        }.items():
            _write(self._path(name), text)
        if admin_password or not os.path.exists(self._users_file):
            users = {ADMIN: admin_password or secrets.token_hex(16), BROKER: secrets.token_hex(16)}
            _write(self._users_file, _properties(users))
        if not bootstrap_servers and os.path.exists(self.java_config):
            bootstrap_servers = read_properties(self.java_config).get("bootstrap.servers", "")
        for each in self.directory.glob("credentials/*.keystore.pem"):
            self.certificate(each.name.removesuffix(".keystore.pem"))
        self._write_client_files(bootstrap_servers or "127.0.0.1:9092")

    def _require_own_files(self) -> None:
        """Refuse a first run that would replace files. Only a renewal finds its own."""
        if os.path.exists(self._path("authority")) or os.path.exists(self.ca_file):
            return
        for name in [f"{folder}/{name}" for folder, names in _FILES.items() for name in names]:
            for path in () if name == "kbroker/users" else self.directory.glob(name):  # it is kept
                rule = f"{path} exists, and would be replaced: move it, or choose another directory"
                raise UsageError("DIR", str(self.directory), rule)

    def _hide_from_git(self) -> None:
        """Name only the generated files, because a folder may also contain the user's own."""
        for folder, names in _FILES.items():
            path = self.directory / folder / ".gitignore"
            lines = path.read_text().splitlines() if path.exists() else ["/.gitignore"]
            if missing := [f"/{name}" for name in names if f"/{name}" not in lines]:
                _write(str(path), "".join(f"{line}\n" for line in (*lines, *missing)))

    def adopt_authority(self, pem: str) -> bool:
        """Let `create` use this authority. Returns False if the directory already has its own."""
        if self.directory.exists():
            return False
        _write(self._path("authority/ca.key.pem"), pem)
        return True

    def certificate(self, user: str) -> str:
        """Issue a client certificate, and return the path of the file with it and its key."""
        pem = self._authority("ca").issue(user)
        path = self._path(f"credentials/{user}.keystore.pem")
        _write(path, pem)
        return path

    def write_properties(self, name: str, settings: Mapping[str, str]) -> str:
        """Write another file with settings for librdkafka, and return its path."""
        path = self._path(f"credentials/{name}.properties")
        _write(path, _properties(settings))
        return path

    def admin_settings(self) -> dict[str, str]:
        """Return the security settings of the administrator, with librdkafka's names."""
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.ca_file,
            "sasl.mechanism": MECHANISM,
            "sasl.username": ADMIN,
            "sasl.password": read_users(self._users_file).get(ADMIN, ""),
        }

    def admin_arguments(self) -> dict[str, Any]:
        """Return the same settings as arguments of duolog's and aiokafka's clients."""
        return arguments_of(self.admin_settings())

    def broker_arguments(self) -> dict[str, Any]:
        """Return the same for the user of the brokers, whose password no client can change."""
        login = {"sasl.username": BROKER, "sasl.password": read_users(self._users_file)[BROKER]}
        return arguments_of(self.admin_settings() | login)

    def broker_settings(self) -> dict[str, Any]:
        """Return the settings of a broker for its clients and for the other brokers."""
        return {
            "listeners": "SASL_SSL://127.0.0.1:9092",
            "ssl_keystore_location": self._path("kbroker/keystore.pem"),
            "ssl_truststore_location": self._path("kbroker/ca.pem"),
            "ssl_client_auth": "required",
            "ssl_principal_mapping_rules": "RULE:^CN=([^,]+)$/$1/,DEFAULT",
            "sasl_users_file": self._users_file,
            "sasl_inter_broker_user": BROKER,
            "authorizer_class_name": "StandardAuthorizer",
            "super_users": f"User:{ADMIN};User:{BROKER}",
        }

    def _zookeeper_settings(self) -> dict[str, Any]:
        return {
            "zookeeper_ssl_client_enable": True,
            "zookeeper_ssl_keystore_location": self._path("kbroker/keystore.pem"),
            "zookeeper_ssl_truststore_location": self._path("kbroker/ca.pem"),
            "zookeeper_set_acl": True,
        }

    def _zkserver_settings(self) -> dict[str, Any]:
        return {
            "tls_certificate_file": self._path("zkserver/keystore.pem"),
            "tls_ca_file": self._path("zkserver/ca.pem"),
            "tls_client_auth": "need",
            "enforce_auth_schemes": ["x509"],
            "super_x509": f"CN={ADMIN}",
            "peer_tls_certificate_file": self._path("zkserver/peer-keystore.pem"),
            "peer_tls_ca_file": self._path("zkserver/peer-ca.pem"),
        }

    def _write_client_files(self, bootstrap_servers: str) -> None:
        settings = {"bootstrap.servers": bootstrap_servers, **self.admin_settings()}
        _write(self.librdkafka_config, _properties(settings))
        password = json.dumps(settings["sasl.password"], ensure_ascii=False)
        java = {
            "bootstrap.servers": bootstrap_servers,
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": MECHANISM,
            "sasl.jaas.config": f'{_SCRAM_MODULE} required username="{ADMIN}" password={password};',
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.ca_file,
            "zookeeper.ssl.client.enable": "true",
            "zookeeper.ssl.truststore.location": self.ca_file,
            "zookeeper.ssl.keystore.location": self.certificate(ADMIN),
        }
        # Java reads the file as Latin-1, with JSON's escapes.
        escaped = {name: json.dumps(text)[1:-1].replace('\\"', '"') for name, text in java.items()}
        _write(self.java_config, _properties(escaped))

    def _authority(self, name: str) -> Authority:
        from .certificates import Authority

        path = self.directory / "authority" / f"{name}.key.pem"
        if not path.exists() and not os.path.exists(self.ca_file):
            _write(str(path), Authority.create(f"duolog-{name}").pem)
        try:
            return Authority(path.read_text())
        except (ValueError, TypeError, FileNotFoundError) as error:
            rule = (
                "the CA file is missing or damaged: restore it, because the cluster trusts no "
                "other CA"
            )
            raise ConfigError("authority", str(path), rule) from error

    def _path(self, name: str) -> str:
        return str(self.directory / name)


def _properties(settings: Mapping[str, str]) -> str:
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def _toml(settings: Mapping[str, Any]) -> str:
    head = "# Each renewal replaces this file. Flags and environment variables override it.\n"
    return head + "".join(
        f"{name} = {json.dumps(value, ensure_ascii=False)}\n" for name, value in settings.items()
    )


def _write(path: str, text: str) -> None:
    """Replace a file durably and atomically: running servers reload it. The mode is 600."""
    os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
    replace_durably(path, text, 0o600)
