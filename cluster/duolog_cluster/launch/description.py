"""`ClusterDescription`: the servers, settings and topics of a cluster on this machine.

`duolog up`, `duolog run`, `duolog server` and the fixtures all describe their cluster with it. A
description does not tell whether the servers are processes or share one.
"""

import glob
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.settings.problems import UsageError

if TYPE_CHECKING:
    from duolog import NewTopic
    from kbroker.metadata.listeners import NamedListener

FIRST_GENERATED_ID: Final = 1001
TEST_SETTINGS: Final = {"zookeeper_session_timeout_ms": 4_000, "log_reserve_bytes": 64 * 1024}
"""Defaults of brokers for tests, which should not wait long for a failover."""
LOCAL_WORDS: Final = ("conf", "envi", "isro", "mntr", "ruok", "srvr", "stat", "vrfy")
"""The four-letter words of `up` and `run`: zkserver's default, and that of `zk status --verify`."""
_LISTENER_PORT: Final = re.compile(r"(?<=:)[1-9]\d*(?=\s*(?:,|$))")
"""Matches the fixed ports in a list of listeners."""


class DataLayout(Enum):
    """The ways to keep a cluster in a directory: who uses it, and where the brokers' logs are."""

    PROCESSES = "`duolog up` or `duolog run`", "kbroker*/"
    NODE = "`duolog server` or `kbroker`", ""
    FIXTURE = "`Cluster(data=...)`", "broker-*/"

    def is_in(self, data: str) -> bool:
        """Return whether a directory has the data of a broker in this layout."""
        return bool(glob.glob(f"{glob.escape(str(data))}/{self.value[1]}meta.properties"))


@dataclass(frozen=True)
class ClusterDescription:
    """A cluster. Ports and ids are those of the first server; the others get the next numbers."""

    brokers: int = 1
    zk: int = 1
    port: int = 0
    """0 means any free ports, as in `zk_port`."""
    zk_port: int = 0
    broker_id: int = -1
    """-1 means the stored ids, or else generated ones."""
    data: str | None = None
    """A directory to keep; None means a temporary one."""
    topics: Sequence[NewTopic] = ()
    broker_settings: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `BrokerConfig`."""
    is_secure: bool = False
    broker_ports: Sequence[int] = ()
    """The port of each broker, if it replaces the free ones of `port=0`."""

    def __post_init__(self) -> None:
        for name, count in (("port", self.brokers), ("zk_port", self.zk)):
            first = getattr(self, name)
            if not (isinstance(first, int) and 0 <= first <= 65536 - count):
                raise ConfigError(name, first, "must be a port number, or 0 for any free port")
        if self.brokers > 1 and "data" in self.broker_settings:
            rule = "all brokers would share this directory: use the `data` argument instead"
            raise ConfigError("log.dirs", self.broker_settings["data"], rule)
        self._check_listener_ports()
        if self.is_secure and "listeners" in self.broker_settings:
            self._check_secure_listeners()

    def _check_listener_ports(self) -> None:
        text = self.broker_settings.get("listeners", "")
        firsts = set(map(int, _LISTENER_PORT.findall(text)))
        ports = [first + rank for first in firsts for rank in range(self.brokers)]
        if self.brokers > 1 and (len(set(ports)) < len(ports) or max(ports, default=0) > 65535):
            rule = (
                f"the brokers take consecutive ports, so each listener needs {self.brokers} of "
                "them: choose ports that are further apart, such as 9092 and 19092"
            )
            raise ConfigError("listeners", text, rule)

    def _check_secure_listeners(self) -> None:
        listeners = self.listeners()
        names = {listener.name for listener in listeners}
        has_protocol = "listener_security_protocol_map" in self.broker_settings
        if has_protocol or names & {"PLAINTEXT", "SSL", "SASL_PLAINTEXT"}:
            rule = (
                "--override and --listeners cannot change the protocol, because --secure sets it: "
                "give the listeners other names, such as HOST and DOCKER, and no protocol map"
            )
            raise UsageError("--override", "listeners", rule)
        if not listeners or listeners[0].host != "127.0.0.1" or not listeners[0].port:
            rule = (
                "with --secure, the first of --listeners must have the address 127.0.0.1 and a "
                "fixed port, as in HOST://127.0.0.1:9092,DOCKER://0.0.0.0:19092"
            )
            raise UsageError("--override", "listeners", rule)

    def listeners(self, setting: str = "listeners") -> list[NamedListener]:
        """Return the listeners of the first broker, if the user has chosen any."""
        if not (text := self.broker_settings.get(setting)):
            return []
        from kbroker.metadata.listeners import parse_listeners

        return list(parse_listeners(setting, text).values())

    def client_hosts(self) -> list[str]:
        """Return the advertised hosts, which certificates and the registry have to accept."""
        hosts = [listener.host for listener in self.listeners("advertised_listeners")]
        hosts.append(self.broker_settings.get("advertised_host", ""))
        return [host for host in hosts if host not in ("", "0.0.0.0")]

    def settings_of(self, rank: int) -> dict[str, Any]:
        """Return the settings of one broker. The first broker has the rank 0."""
        settings = dict(self.broker_settings)
        if self.broker_id != -1:
            settings["broker_id"] = self.broker_id + rank
        if settings.get("metrics_port", 0) > 0:
            settings["metrics_port"] += rank
        for name in settings.keys() & {"listeners", "advertised_listeners"}:
            settings[name] = _LISTENER_PORT.sub(lambda x: str(int(x[0]) + rank), settings[name])
        if self.is_secure and (listeners := self.listeners()):
            protocols = [f"{listener.name}:SASL_SSL" for listener in listeners]
            settings["listener_security_protocol_map"] = ",".join(protocols)
        return settings

    def check_directory(self, layout: DataLayout) -> None:
        """Raise ConfigError if a start would put an empty cluster beside the data of another."""
        if self.data is not None and not layout.is_in(self.data):
            for other in DataLayout:
                if other.is_in(self.data):
                    rule = (
                        f"this directory was created by {other.value[0]}: start it the same way, "
                        "or use a new directory"
                    )
                    raise ConfigError("data", self.data, rule)


def replicated_settings(brokers: int) -> dict[str, Any]:
    """Return the defaults with which topics get up to three replicas."""
    return {} if brokers == 1 else {"default_replication_factor": min(brokers, 3)}
