"""kbroker as a `Server`, and a cluster of three zkservers and three kbrokers."""

import asyncio
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from duolog import Producer
from duolog_protocol.broker.broker_messages import METADATA, MetadataRequest, MetadataResponse

from .ensembles import Ensemble, Zkserver
from .native import NativeClient
from .processes import START_S, NoFigureError, command_of
from .servers import NOT_SERVING, Glance, Place, Server, ServerGroup, as_flags, free_places
from .waits import poll

SIZE: Final = 3
"""Number of zkservers, of brokers, and of the replicas of a partition."""
MIN_ISR: Final = {"min.insync.replicas": "2"}
_POLL_S: Final = 0.1


class Kbroker(Server):
    """A kbroker. `seen` contains the zkservers."""

    name = "kbroker"
    login: Mapping[str, Any] | None = None
    """Credentials for the queries of a secured broker; see `NativeClient`."""

    def command_line(self) -> list[str]:
        zookeeper = ",".join(f"127.0.0.1:{member.client_port}" for member in self.seen)
        settings = {"broker.id": self.server_id, "zookeeper": zookeeper, **self.settings}
        command = command_of("kbroker", self.log_directory, self.port, self.python)
        return [*command, *as_flags(settings), *self.flags]

    def fail(self, number: signal.Signals) -> None:
        """Send SIGKILL or SIGSTOP, and wait until the process cannot answer any more."""
        was_suspended = self.is_suspended
        self.send_signal(number)
        if number == signal.SIGKILL:
            self.popen.wait()
        elif not was_suspended:
            os.waitpid(self.pid, os.WUNTRACED)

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


class BrokerCluster(ServerGroup[Server]):
    """zkservers 1 to 3 and brokers 4 to 6."""

    def __init__(
        self,
        directory: Path,
        places: Sequence[Place] = (),
        seen: Callable[[int], Sequence[Place]] | None = None,
        flags: Callable[[Place], Sequence[str]] = lambda _place: (),
    ) -> None:
        """`seen` returns the zkservers as a server must see them, `flags` those of a broker."""
        places = places or free_places(2 * SIZE)
        self.ensemble = Ensemble(Zkserver, directory, places[:SIZE], seen)

        self.brokers: list[Kbroker] = []
        for place in places[SIZE:]:
            home = directory / f"broker-{place.server_id}"
            members = seen(place.server_id) if seen else places[:SIZE]
            self.brokers.append(Kbroker(home, place, members, flags=flags(place)))

        super().__init__([*self.ensemble.servers, *self.brokers])
        self.bootstrap_servers = ServerGroup(self.brokers).address

    def start(self) -> None:
        self.ensemble.start()
        self.launch()
        self.wait_until_in_sync()

    def controller(self) -> Kbroker:
        """Return the controller. Raises StartError if there is none within `START_S`."""
        return ServerGroup(self.brokers).leader(_POLL_S)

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
