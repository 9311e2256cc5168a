"""Clusters of real processes on loopback: three zkservers and three kbrokers.

A broker can be killed, suspended and restarted like a server of `ensembles`.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

from duolog import Producer
from duolog_protocol.broker.broker_messages import METADATA, MetadataRequest, MetadataResponse

from .ensembles import (
    NOT_SERVING,
    Ensemble,
    Glance,
    Place,
    Server,
    free_places,
    leader_of,
    zkserver_maker,
)
from .native import NativeClient
from .processes import START_S, NoFigureError, command_of
from .waits import poll

SIZE: Final = 3
"""Number of zkservers, of brokers, and of the replicas of a partition."""
MIN_ISR: Final = {"min.insync.replicas": "2"}
_POLL_S: Final = 0.1


class Kbroker(Server):
    """A kbroker. `seen` contains the zkservers."""

    name = "kbroker"

    def __init__(
        self, place: Place, seen: Sequence[Place], directory: Path, flags: Sequence[str] = ()
    ) -> None:
        super().__init__(place, seen, directory)
        self._flags = flags
        self.login: Mapping[str, Any] | None = None
        """Credentials for the queries of a secured broker; see `NativeClient`."""

    def command(self) -> list[str]:
        """Return the command line."""
        zookeeper = ",".join(f"127.0.0.1:{each.client_port}" for each in self.seen)
        return [
            *command_of("kbroker", self.log_directory, self.port, self.python),
            *("--broker-id", str(self.server_id), "--zookeeper", zookeeper, *self._flags),
        ]

    @property
    def log_directory(self) -> Path:
        """Directory of the partitions."""
        return self.directory / "data"

    def fail(self, number: signal.Signals) -> None:
        """Send SIGKILL or SIGSTOP, and wait until the process cannot answer any more."""
        assert self.process is not None
        self.send_signal(number)
        os.waitid(os.P_PID, self.process.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)

    def metadata(self, topics: tuple[str, ...] | None = None) -> MetadataResponse | None:
        """Return this broker's metadata, by default of all topics; None if it does not answer."""
        if self.is_running and not self.is_suspended:
            with suppress(OSError, NoFigureError), NativeClient(self.port, self.login) as client:
                found: MetadataResponse = client.call(
                    METADATA, MetadataRequest(topics, False, False)
                )
                return found
        return None

    def glance(self) -> Glance:
        """Query the broker. The controller has the mode `leader`."""
        found = self.metadata(())
        if found is None or found.controller_id < 0:
            return NOT_SERVING
        return Glance("leader" if found.controller_id == self.server_id else "follower", 0)

    def wait_until_in_sync(self, ids: set[int], partitions: int) -> None:
        """Wait until this broker reports that the brokers `ids` are in sync. Raises StartError."""

        def problem() -> str:
            if not self.is_running:
                raise self.problem("ended")
            return _problem(self.metadata(), ids, partitions)

        poll(
            lambda: not problem(),
            START_S,
            lambda: self.problem(f"is not in sync: {problem()}"),
            pause_s=_POLL_S,
        )


class BrokerCluster:
    """zkservers 1 to 3 and brokers 4 to 6; they run during the `with` block."""

    def __init__(
        self,
        directory: Path,
        places: Sequence[Place] = (),
        seen: Callable[[int], Sequence[Place]] | None = None,
        flags: Callable[[Place], Sequence[str]] = lambda _place: (),
    ) -> None:
        """`seen` returns the zkservers as a server must see them, `flags` those of a broker."""
        places = places or free_places(2 * SIZE)
        self.ensemble = Ensemble(zkserver_maker(), directory, places[:SIZE], seen)
        self.brokers = [
            Kbroker(
                place,
                places[:SIZE] if seen is None else seen(place.server_id),
                directory / f"broker-{place.server_id}",
                flags(place),
            )
            for place in places[SIZE:]
        ]
        self.servers = [*self.ensemble.servers, *self.brokers]
        self.bootstrap_servers = ",".join(f"127.0.0.1:{each.port}" for each in self.brokers)

    def __enter__(self) -> Self:
        try:
            self.ensemble.start()
            for each in self.brokers:
                each.start()
            self.wait_until_in_sync()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()

    def kill(self) -> None:
        """Kill all servers (SIGKILL), the brokers first."""
        for each in reversed(self.servers):
            each.kill()

    def controller(self) -> Kbroker:
        """Return the controller. Raises StartError if there is none within `START_S`."""
        return leader_of(self.brokers, _POLL_S)

    def wait_until_in_sync(self, without: Kbroker | None = None, partitions: int = 0) -> None:
        """Wait until all brokers report a controller, leaders and full ISRs. Raises StartError.

        `without` is a broker that has failed. `partitions` is the minimum number of partitions.
        """
        live = [each for each in self.brokers if each is not without]
        for each in live:
            each.wait_until_in_sync({other.server_id for other in live}, partitions)


def _problem(found: MetadataResponse | None, ids: set[int], partitions: int) -> str:
    """Return why the brokers `ids` are not in sync; empty if they are."""
    if found is None:
        return "it does not answer"
    if {each.node_id for each in found.brokers} != ids or found.controller_id not in ids:
        return f"the controller is {found.controller_id}, the brokers are {found.brokers}"
    if len(found.partitions) < partitions:
        return f"it knows {len(found.partitions)} of {partitions} partitions"
    for each in found.partitions:
        if each.leader_id not in ids or set(each.isr) != ids.intersection(each.replicas):
            return f"{found.topics[each.topic_index].name} has {each}"
    return ""


async def send_to_all(producer: Producer, topics: Sequence[str], partitions: int) -> None:
    """Send one record to each partition, and wait for all acknowledgements."""
    sent = [
        await producer.send(topic, b"x" * 100, partition=number)
        for topic in topics
        for number in range(partitions)
    ]
    await asyncio.gather(*sent)
