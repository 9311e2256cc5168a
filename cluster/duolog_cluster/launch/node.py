"""Runs a broker and a zkserver in one process. The zkserver is standalone or in an ensemble.

duolog does not implement KRaft, but accepts a KRaft configuration. Each *voter*, which is a node
listed in `controller.quorum.voters`, then runs a zkserver instead of a KRaft controller. These
zkservers form the ensemble.

The broker of a voter uses only the zkserver of its own process. That zkserver normally accepts
clients only on the loopback address. It accepts other clients only if the environment variable
`ZKSERVER_HOST` names another address, or if the voter runs in duolog's container image without
security settings.

A node with `process.roles=broker` runs no zkserver. Its broker connects to the zkservers of the
voters.
"""

import asyncio
import os
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from duolog_protocol.addresses import join_address, split_address
from duolog_protocol.errors import Error
from duolog_runtime.daemon.config import is_loopback, load_config, require
from duolog_runtime.disk.files import RealFiles, replace_durably
from duolog_runtime.logs import DaemonLogs, Logger
from duolog_runtime.net.name_lookup import is_local_address
from duolog_runtime.settings.given import HIDDEN
from duolog_runtime.settings.problems import SettingErrors, SettingUsageError
from kbroker.security.settings import KafkaSecrets
from kbroker.settings.broker_config import BrokerConfig, listener_security
from kbroker.settings.kafka_config import KafkaSettings
from kbroker.storage.directory.loss_history import CONTINUITY_FILE
from kbroker.storage.directory.reserve import release_if_full
from kbroker.storage.manager.metadata_file import METADATA_FILE
from zkserver.__main__ import serve as serve_zkserver
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig
from zkserver.server.zk_server import ZkServer
from zkserver.zoo_config import unread_variables

from .voters import (
    DIRECTORY,
    GROW,
    VOTERS,
    address_for_brokers,
    client_addresses,
    ensemble_of,
    roles_of,
    voters_of,
    with_peer_listener,
)

_OWN: Final = "own-zkserver:1"
"""Value of the setting `zookeeper` until the zkserver has a port."""
_IDENTITY_FILE: Final = "broker-identity"
_JOIN: Final = (
    ". To let other brokers join a secured voter that has both roles, set ZKSERVER_PORT=2181 on "
    "all nodes, and ZKSERVER_HOST=0.0.0.0 and ZKSERVER_INSECURE=true on the voter (this opens a "
    "port without TLS). If the voter's log directory contains metadata/broker-identity, copy that "
    "file's line into zookeeper.digest.file"
)
_QUORUM_WAIT_MS: Final = 86_400_000
REPORT_SECONDS = 10.0
"""Interval of the warning of a voter without an ensemble."""


class Node:
    """The checked settings of both servers. Nothing is written before `prepare_directories`."""

    def __init__(
        self,
        settings: KafkaSettings,
        flags: Sequence[str],
        environ: Mapping[str, str],
        *,
        is_image: bool = False,
    ) -> None:
        """Raises the errors of `load_config`."""
        self.guesses: list[str] = []
        """Assumptions for the log, each with the way to overrule it."""
        self.zk: tuple[ServerConfig, CoreConfig] | None = None
        """None if the settings name other zkservers."""
        self._open_doors: list[str] = []
        """Remedies for the ways in which a stranger can reach the metadata of secured brokers."""
        self._private_directory = ""
        """zkserver's directory, if other users of this machine must not read it."""
        self._identity_file = ""
        """The file for the broker's generated login, if it needs one."""

        settings.fields.setdefault("zookeeper", _OWN)
        self.broker = settings.load(flags, environ, opens_stores=True)
        roles = _checked_roles(settings.given)

        if self.broker.zookeeper != _OWN:
            settings.check_metadata_protection(self.broker)
        elif roles == {"broker"}:
            self._plan_broker_only(settings, environ)
        else:
            self.zk = self._load_zkserver(settings, environ, is_image=is_image)
            _check_embedded(self.broker, self.zk[0])
            self.broker = replace(self.broker, zookeeper_connection_timeout_ms=_QUORUM_WAIT_MS)
            self._plan_metadata_access(settings, *self.zk)

    def _plan_broker_only(self, settings: KafkaSettings, environ: Mapping[str, str]) -> None:
        """Use the voters' zkservers. Only a setup that Kafka leaves open may stay unprotected."""
        addresses = _zkservers_of_voters(settings.given, environ)
        self.broker = replace(self.broker, zookeeper=addresses)
        if "ZKSERVER_PORT" in environ:
            settings.check_metadata_protection(self.broker)
            return

        self.guesses.append(
            f"the voters accept brokers at {addresses}; to use another port, set ZKSERVER_PORT on "
            "all nodes"
        )
        if not _is_open_in_kafka(settings, self.broker):
            settings.check_metadata_protection(self.broker, _JOIN)
        elif settings.is_secured(self.broker) and not self.broker.zookeeper_set_acl:
            self._open_doors.append(
                "as in Kafka, the controllers do not require authentication: restrict network "
                f"access to the ports in {VOTERS}, and to {addresses} (with several voters, by "
                f"default their ports + 1000){_JOIN}"
            )

    def _load_zkserver(
        self, settings: KafkaSettings, environ: Mapping[str, str], *, is_image: bool
    ) -> tuple[ServerConfig, CoreConfig]:
        """Return the settings of the embedded zkserver. Its own variables have priority."""
        for name in unread_variables(environ):
            rule = (
                "does not apply to a broker's embedded zkserver: configure its security with the "
                "ZKSERVER_* variables instead"
            )
            raise SettingUsageError(name, HIDDEN, rule)

        inherited = {"data": os.path.join(self.broker.data, DIRECTORY), "port": "0"}
        if ensemble := ensemble_of(settings.given, self.broker.broker_id):
            inherited |= ensemble | {"insecure": str(self.broker.insecure)}
        is_secured = settings.is_secured(self.broker)
        if is_image and not is_secured:
            inherited |= self._admit_other_brokers(settings.given, environ)
        zk, core = load_config(
            (ServerConfig, CoreConfig), (), environ, "ZKSERVER_", inherited=inherited
        )
        return with_peer_listener(zk, core, settings.given, environ, is_secured=is_secured), core

    def _plan_metadata_access(
        self, settings: KafkaSettings, zk: ServerConfig, core: CoreConfig
    ) -> None:
        """Decide who may use the embedded zkserver."""
        is_secured = settings.is_secured(self.broker)
        must_protect = is_secured and not (zk.servers and _is_open_in_kafka(settings, self.broker))
        identity = os.path.join(zk.data_directory, _IDENTITY_FILE)

        if must_protect or os.path.exists(identity):  # an earlier start has closed the znodes
            self._admit_only_brokers(zk, identity)
        elif is_secured:
            self._admit_only_own_broker(zk, core)

    def _admit_other_brokers(
        self, given: Mapping[str, str], environ: Mapping[str, str]
    ) -> dict[str, str]:
        """Open a port in place of Kafka's controller listener, if other nodes can reach that."""
        own = voters_of(given).get(self.broker.broker_id, "localhost:0")
        has_own_port = any(name in environ for name in ("ZKSERVER_HOST", "ZKSERVER_PORT"))
        if has_own_port or not self.broker.insecure or is_loopback(split_address(own).host):
            return {}
        if not (address := address_for_brokers(given, environ, self.broker.broker_id)):
            return {}
        self.guesses.append(
            f"broker-only nodes can join on port {address['port']}; set ZKSERVER_HOST=127.0.0.1 "
            "to prevent this"
        )
        return address | {"insecure": "true"}

    def _admit_only_own_broker(self, zk: ServerConfig, core: CoreConfig) -> None:
        """Close the client port of a voter, because the brokers have no common identity."""
        if not zk.peer_tls_certificate_file:
            self._open_doors.append(
                "the voters' port does not require authentication: set ZKSERVER_PEER_TLS_* to the "
                "files generated by `duolog secure`, or restrict network access"
            )
        if self.broker.zookeeper_set_acl or zk.requires_authentication:
            return
        if zk.port or zk.tls_certificate_file or zk.sasl_users_file or not is_loopback(zk.host):
            self._open_doors.append(
                "any zkserver client can modify the cluster: set zookeeper.set.acl and "
                "zookeeper.digest.file, or leave zkserver's address and port unset"
            )
            return
        secrets = self.broker.kafka_secrets or KafkaSecrets()
        login = secrets.zookeeper_login = "kbroker", os.urandom(24).hex()
        self.broker = replace(self.broker, kafka_secrets=secrets)
        self.zk = replace(zk, jaas_users=(login,), enforce_auth_schemes=("sasl",)), core

    def _admit_only_brokers(self, zk: ServerConfig, identity: str) -> None:
        """Close the znodes, which contain users and ACLs, to everybody but the brokers."""
        if zk.servers:
            _check_secured_ensemble(self.broker, zk)

        self._private_directory = zk.data_directory
        if not self.broker.zookeeper_set_acl:
            self._identity_file = identity
            self.broker = replace(
                self.broker, zookeeper_set_acl=True, zookeeper_digest_file=identity
            )

    def prepare_directories(self) -> None:
        """Create the private directory and the login, if needed and missing. Raises OSError."""
        if self._private_directory:
            RealFiles().mkdir(self._private_directory)
            os.chmod(self._private_directory, 0o700)
        if self._identity_file and not os.path.exists(self._identity_file):
            replace_durably(self._identity_file, f"kbroker:{os.urandom(24).hex()}\n", 0o600)

    async def serve(
        self,
        tasks: asyncio.TaskGroup,
        logs: DaemonLogs,
        serve_broker: Callable[[BrokerConfig], Coroutine[Any, Any, None]],
    ) -> None:
        """Run the zkserver as long as `serve_broker`. A failure of one server ends both."""
        log = logs.logger(service="duolog")
        for advice in self._open_doors:
            log.warning("metadata_left_open", advice=advice)
        if self.zk is None:
            await serve_broker(self.broker)
            return
        release_if_full(self.broker.data)
        self.prepare_directories()
        config, core = self.zk
        stop = asyncio.Event()
        started: asyncio.Future[ZkServer] = asyncio.get_running_loop().create_future()
        if not is_loopback(config.host) and not config.requires_authentication:
            reason = (
                "clients can connect without authenticating: restrict network access, or require "
                "certificates or SASL"
            )
            log.warning("zkserver_exposed", host=config.host, port=config.port, reason=reason)

        async def run_zkserver() -> None:
            if await serve_zkserver(config, core, logs, stop, lambda **_: None, started.set_result):
                text = "the embedded zkserver has failed: see the error above"
                if config.servers and not started.done():
                    text += f". If {VOTERS} has changed, restore it; {GROW}"
                raise Error(text)

        running = tasks.create_task(run_zkserver(), name="zkserver")
        host = local_host(config.host)
        server = await started
        reports = tasks.create_task(_report_membership(server, config, core, log), name="voter")
        await serve_broker(replace(self.broker, zookeeper=join_address(host, server.port)))
        reports.cancel()
        stop.set()
        await running


def _checked_roles(given: Mapping[str, str]) -> set[str]:
    roles = roles_of(given)
    rule = "must be broker, controller or both"
    require(roles <= {"broker", "controller"}, "process.roles", given.get("process.roles"), rule)
    return roles


def _check_embedded(broker: BrokerConfig, zk: ServerConfig) -> None:
    """Raise ConfigError if the broker's settings or data don't fit its embedded zkserver."""
    if broker.zookeeper_ssl_client_enable and not zk.tls_certificate_file:
        rule = (
            "requires TLS on the embedded zkserver: set ZKSERVER_CONFIG to the "
            "zkserver/settings.toml file generated by `duolog secure`"
        )
        raise SettingUsageError("zookeeper_ssl_client_enable", True, rule)

    if not zk.servers and os.path.exists(os.path.join(broker.data, "meta.properties")):
        rule = (
            "this directory contains logs from Kafka, or from a broker that used separate "
            "zkservers: use a new directory"
        )
        own_files = METADATA_FILE, CONTINUITY_FILE  # 0.6.0 has written only the second
        can_rebuild = any(os.path.exists(os.path.join(broker.data, name)) for name in own_files)
        require(can_rebuild or os.path.isdir(zk.data_directory), "data", broker.data, rule)


def _check_secured_ensemble(broker: BrokerConfig, zk: ServerConfig) -> None:
    """Raise ConfigError unless the voters have certificates, and the brokers a common login."""
    problems = SettingErrors()
    rule = (
        "is required in a secured multi-node cluster. Run `duolog secure DIR`, then set "
        "this variable to DIR/zkserver/peer-keystore.pem, and set "
        "ZKSERVER_PEER_TLS_CA_FILE to DIR/zkserver/peer-ca.pem"
    )
    has_tls = bool(zk.peer_tls_certificate_file)
    problems.require(has_tls, "ZKSERVER_PEER_TLS_CERTIFICATE_FILE", "", rule, SettingUsageError)

    rule = (
        "must be true in a secured multi-node cluster, and zookeeper.digest.file must "
        "contain the same USER:PASSWORD on every node"
    )
    problems.require(broker.zookeeper_set_acl, "zookeeper.set.acl", False, rule, SettingUsageError)
    problems.check()


async def _report_membership(
    server: ZkServer, config: ServerConfig, core: CoreConfig, log: Logger
) -> None:
    """Warn while a voter has no ensemble, and once if its ensemble does not let it vote."""
    voters = [each for each in config.members if each.is_voter]
    addresses = [f"{each.host}:{each.peer_port}" for each in voters]
    while any(each.server_id == core.server_id for each in voters):
        await asyncio.sleep(REPORT_SECONDS)
        if server.mode == "observer":
            reason = f"the broker is running, but its zkserver has no vote: {GROW}"
            log.warning("voter_does_not_vote", voters=addresses, reason=reason)
            return
        if not server.serving:
            reason = f"a majority must be reachable and have the same {VOTERS}; {GROW}"
            log.warning("voter_cannot_join", voters=addresses, reason=reason)


def _is_open_in_kafka(settings: KafkaSettings, broker: BrokerConfig) -> bool:
    """Return whether Kafka's voters would admit strangers with these settings.

    Such nodes must start without further settings. TLS or SASL from kbroker's own flags has no
    meaning in Kafka, so it always needs protected metadata.
    """
    is_plain = all(each.protocol == "PLAINTEXT" for each in listener_security(broker).values())
    has_own_security = not is_plain and not broker.kafka_secrets
    return not has_own_security and not settings.stores_secrets(broker)


def local_host(host: str) -> str:
    """Return the host at which this machine reaches one of its listeners."""
    if host == "::" and is_local_address("::1"):
        return "::1"
    return "127.0.0.1" if host in ("0.0.0.0", "::") else host  # both open both families


def _zkservers_of_voters(given: Mapping[str, str], environ: Mapping[str, str]) -> str:
    """Return the setting `zookeeper` of a node that is no voter. Raises ConfigError."""
    addresses = client_addresses(given, environ)
    rule = (
        "a broker-only node must be able to reach the voters' zkservers: set ZKSERVER_HOST and "
        f"ZKSERVER_PORT on the voters, then give this node either zookeeper.connect, or {VOTERS} "
        "and the same ZKSERVER_PORT"
    )
    require(bool(addresses), "process.roles", "broker", rule)
    return ",".join(dict.fromkeys(addresses))
