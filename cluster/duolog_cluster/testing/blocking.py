"""`Cluster` for tests without asyncio.

    with BlockingCluster(topics={"orders": 3}) as cluster:
        producer = KafkaProducer(bootstrap_servers=cluster.bootstrap_servers)

Each server runs on a separate thread, so it also serves while the test blocks. The methods block
until they are done; they can be called from any thread, also from a coroutine.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Coroutine, Iterable, Sequence
from types import TracebackType
from typing import Any, Final, Self, TypeVar

from duolog_protocol.errors import Error
from kbroker.config import BrokerConfig
from kbroker.server.broker import Broker

from .arguments import check_names, checked_settings
from .cluster import SERVE_SECONDS, Cluster, Member, describe_partition
from .request_faults import RequestFault
from .server_thread import ServerThread

T = TypeVar("T")

_REPORTED_EVENTS: Final = 20
_REPORTED_PARTITIONS: Final = 20


class BlockingCluster:
    """A cluster for synchronous code. The arguments are those of `Cluster`, except `threads`.

    With three or more brokers, all topics have three replicas by default.
    """

    def __init__(self, **arguments: Any) -> None:
        known = sorted(inspect.signature(Cluster).parameters.keys() - {"threads"})
        check_names(arguments, known, f"use {', '.join(known)}")
        if arguments.get("brokers", 1) >= 3:
            given = checked_settings(
                "kbroker", arguments.get("broker_settings") or {}, BrokerConfig
            )
            arguments["broker_settings"] = {"default_replication_factor": 3, **given}
        self._cluster = Cluster(**arguments, threads=True)
        self._control: ServerThread | None = None
        """Runs the coroutines of the cluster; None while it is not started."""

    def __enter__(self) -> Self:
        """Start all servers. Return when they serve."""
        self._control = ServerThread("cluster")
        try:
            self._wait(self._cluster.__aenter__())
        except BaseException:
            self._control.close()
            self._control = None
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Stop all servers and delete their data, unless it was given a directory."""
        if self._control is not None:
            self._wait(self._cluster.close())
            self._control.close()
            self._control = None

    def _wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._control is None:
            coroutine.close()
            raise Error("the cluster is not running: use it inside its `with` block")
        return self._control.call(coroutine)

    # ---- addresses -----------------------------------------------------------------------------

    @property
    def bootstrap_servers(self) -> str:
        """Addresses of the brokers, separated by commas."""
        return self._cluster.bootstrap_servers

    @property
    def zookeeper(self) -> str:
        """Client addresses of the zkservers, separated by commas."""
        return self._cluster.zookeeper

    @property
    def schema_registry_url(self) -> str:
        """URL of a schema registry, which starts at the first use. Needs the extra `registry`."""
        return self._cluster.schema_registry_url

    def client_settings(self, user: str = "admin") -> dict[str, Any]:
        """Return the arguments with which a client of duolog or aiokafka connects as a user."""
        return self._cluster.client_settings(user)

    def confluent_settings(self, user: str = "admin") -> dict[str, Any]:
        """Return the settings with which a client of confluent-kafka connects as a user."""
        return self._cluster.confluent_settings(user)

    def token(self, user: str, seconds: int = 3600) -> str:
        """Return an OAuth token for a user; with negative `seconds`, it has expired."""
        access = self._cluster.access
        if access is None or access.issuer is None:
            raise Error('the cluster accepts no tokens: set sasl_mechanism="OAUTHBEARER"')
        return access.issuer.token(user, seconds)

    @property
    def environment(self) -> dict[str, str]:
        """The environment of this process with the addresses, for child processes.

        `KAFKA_BOOTSTRAP_SERVERS` and `DUOLOG_BOOTSTRAP_SERVERS` have those of the brokers,
        `ZOOKEEPER_CONNECT` and `DUOLOG_ZOOKEEPER` those of the zkservers. On a secured cluster,
        `DUOLOG_COMMAND_CONFIG` names a file with librdkafka's settings of the user admin.
        """
        addresses = {
            "KAFKA_BOOTSTRAP_SERVERS": self.bootstrap_servers,
            "ZOOKEEPER_CONNECT": self.zookeeper,
            "DUOLOG_BOOTSTRAP_SERVERS": self.bootstrap_servers,
            "DUOLOG_ZOOKEEPER": self.zookeeper,
        }
        if self._cluster.access:
            addresses["DUOLOG_COMMAND_CONFIG"] = self._cluster.access.command_config
        return {**os.environ, **addresses}

    # ---- servers -------------------------------------------------------------------------------

    @property
    def brokers(self) -> Sequence[Member]:
        """The brokers, in the order of their start."""
        return self._cluster.brokers

    @property
    def zk_servers(self) -> Sequence[Member]:
        """The zkservers, ordered by server id."""
        return self._cluster.zk_servers

    @property
    def zk_leader(self) -> Member | None:
        """The zkserver that leads the ensemble, or None."""
        return self._cluster.zk_leader

    def kill(self, member: Member) -> None:
        """End a server as SIGKILL would."""
        self._wait(self._cluster.kill(member))

    def restart(self, member: Member) -> None:
        """Stop a server cleanly if it runs, and start it again on its port and directory."""
        self._wait(self._cluster.restart(member))

    def pause(self, member: Member) -> None:
        """Suspend a server as SIGSTOP does, until `resume`."""
        self._cluster.pause(member)

    def resume(self, member: Member) -> None:
        """Continue a paused server."""
        self._cluster.resume(member)

    def leader(self, topic: str, partition: int = 0, *, timeout: float = SERVE_SECONDS) -> Member:
        """Return the broker that leads a partition: see `Cluster.leader`."""
        return self._wait(self._cluster.leader(topic, partition, timeout=timeout))

    def wait_isr(
        self,
        topic: str,
        partition: int | None = None,
        *,
        size: int | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> None:
        """Wait until replicas are in sync: see `Cluster.wait_isr`."""
        self._wait(self._cluster.wait_isr(topic, partition, size=size, timeout=timeout))

    def move_leader(
        self,
        topic: str,
        partition: int = 0,
        *,
        to: Member | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> Member:
        """Give a partition another leader, and return it: see `Cluster.move_leader`."""
        return self._wait(self._cluster.move_leader(topic, partition, to=to, timeout=timeout))

    def expire_session(self, client_id: tuple[int, bytes] | None) -> None:
        """End the ZooKeeper session of a client: see `Cluster.expire_session`."""
        self._wait(self._cluster.expire_session(client_id))

    def fail_requests(
        self, api: str, error: str | int, *, topic: str | None = None, count: int = 1
    ) -> RequestFault:
        """Refuse the next requests of one API: see `Cluster.fail_requests`."""
        return self._cluster.fail_requests(api, error, topic=topic, count=count)

    def describe(self) -> str:
        """Return the servers with their latest warnings, and the partitions, for test reports."""
        lines = [_describe(each) for each in (*self.zk_servers, *self.brokers)]
        partitions = [
            f"partition {name}-{number}: {describe_partition(state)}"
            for image in self._cluster.images()[:1]
            for name, topic in sorted(image.topics.items())
            if not name.startswith("__")
            for number, state in topic.partitions.items()
        ]
        if (more := len(partitions) - _REPORTED_PARTITIONS) > 0:
            partitions[_REPORTED_PARTITIONS:] = [f"and {more} more"]
        return "\n".join(lines + partitions)


def _describe(member: Member) -> str:
    state = "stopped"
    if member.is_paused:
        state = "paused"
    elif member.is_running:
        state = "running"
    if isinstance(member.server, Broker) and member.server.control is not None:
        state += f", id {member.broker_id}"
    events: Iterable[str] = (
        f"  {level}: {event} " + " ".join(f"{name}={value!r}" for name, value in values.items())
        for level, event, values in member.log.records
        if level in {"warning", "error"}
    )
    return "\n".join([f"{member.name} {member.address} {state}", *list(events)[-_REPORTED_EVENTS:]])
