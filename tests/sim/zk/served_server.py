"""One process of a simulated ensemble with clients, which runs the real EnsembleDriver.

It implements the driver's interfaces to clients and to other servers. The scheduler runs
everything that the daemon does in its event loop and its threads.
"""

import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from duolog_cluster.sim.disk import SimDisk
from duolog_cluster.sim.network import Link
from duolog_cluster.sim.process_parts import SimClock, SimExecutor
from duolog_protocol.codec import Piece
from duolog_protocol.native.framing import frame_at
from duolog_runtime.logs import RecordingLogger
from tests.sim.violation import Violation
from zkserver.requests.config import CoreConfig
from zkserver.requests.connection import Connection
from zkserver.requests.ensemble_core import EnsembleCore
from zkserver.server.core_driver import DriverOptions
from zkserver.server.ensemble_driver import EnsembleDriver
from zkserver.storage.recovery import DataDirectory
from zkserver.storage.txnlog import LogOptions
from zkserver.wire.quorum_codec import (
    MAX_PEER_FRAME_BYTES,
    MAX_SMALL_FRAME_BYTES,
    decode_message,
    encode_message,
)
from zkserver.wire.quorum_messages import PEER_VERSION, Notification, PeerMessage
from zkserver.wire.txns import LEVEL_LAST
from zkserver.zab.peer_config import PeerConfig

if TYPE_CHECKING:
    from .served_world import ServedWorld

DIRECTORY: Final = "/zk"
ENSEMBLE_ID: Final = 7


def up_to(zxid: int, records: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the records up to and including `zxid`."""
    return (each for each in records if int.from_bytes(each[:8], "big") <= zxid)


class Machine:
    """A disk and the current process."""

    def __init__(self, world: ServedWorld, config: PeerConfig) -> None:
        self.world = world
        self.config = config
        self.server_id = config.server_id
        self.disk = SimDisk(
            random.Random(f"{world.seed} disk {config.server_id}"), checks_open_files=True
        )
        self.life: Life | None = None
        self.life_count = 0
        rng = random.Random(f"{world.seed} clock {config.server_id}")
        wall_offset_ms = rng.choice((0, 0, -86_400_000, 3_600_000))
        self.clock = SimClock(world.scheduler, wall_offset_ms, rng.choice((1.0, 1.0, 0.97, 1.03)))
        self.snapshots_received = 0

    def upgrade(self) -> bool:
        """Upgrade to the newest version at the next start. Return whether the version changes."""
        is_level_old = self.config.level < LEVEL_LAST
        if is_level_old:
            self.world.mark("upgrade")
        self.config = self.config._replace(level=LEVEL_LAST)
        return is_level_old

    def boot(self) -> None:
        """Start a process."""
        assert self.life is None, self.server_id
        self.life_count += 1
        self.life = Life(self)
        self.life.start()


class Life:
    """A process, from its start to its end."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.world = machine.world
        self.server_id = machine.server_id
        self.clock = machine.clock
        self.is_over = False
        self.is_paused = False
        self.log = RecordingLogger()
        self._inbox: list[Callable[[], None]] = []
        """Events that arrived while the process was paused."""
        self._known: set[Link] = set()
        """Open links."""
        self._timer_us = 0
        self._rng = random.Random(f"{self.world.seed} life {self.server_id} {machine.life_count}")
        self.driver: EnsembleDriver
        self.leader: Life | None = None
        """The process that accepted this server's last connection as a learner."""

    def start(self) -> None:
        """Recover and look for a leader."""
        world, rng = self.world, self._rng
        data = DataDirectory(
            self.machine.disk,
            DIRECTORY,
            self.server_id,
            rng,
            ensemble_id=ENSEMBLE_ID,
            log_options=LogOptions(world.log_file_bytes, 512),
        )
        self.driver = EnsembleDriver(
            EnsembleCore(
                CoreConfig(
                    server_id=self.server_id,
                    tick_ms=world.tick_ms,
                    zxid_counter_last=world.counter_last,
                ),
                rng,
                initial_members=self.machine.config.listed_members or world.initial_members,
            ),
            data,
            self.machine.config,
            disk=SimExecutor(self.after, rng, world.pace),
            clock=self.clock,
            rng=rng,
            shell=self,
            log=self.log,
            options=DriverOptions(world.snap_count, 3),
        )
        self.driver.transport = self
        self._watch_commits(data)
        self._watch_set_aside(data)
        self.driver.recover()
        world.network.attach(self.server_id, self)
        self.driver.start()

    def _watch_set_aside(self, data: DataDirectory) -> None:
        def watched(epoch: int) -> None:
            self.world.set_history_aside(self, lambda: DataDirectory.set_history_aside(data, epoch))

        data.set_history_aside = watched  # type: ignore[method-assign]

    def _watch_commits(self, data: DataDirectory) -> None:
        """Report committed records to the world: those applied while clients are served, and those
        that are applied, or belong to a new leader, when the service begins."""
        driver, world = self.driver, self.world
        unapplied, serve = driver._unapplied, driver._serve
        take_up_to = unapplied.take_up_to

        def watched_take(zxid: int) -> list[bytes]:
            records = take_up_to(zxid)
            is_serving, known = driver.core.is_serving, driver.peer.last_committed_zxid
            world.committed(up_to(zxid if is_serving else min(zxid, known), records))
            return records

        def watched_serve(epoch: int, leader_id: int) -> None:
            records = data.log.read_from(data.log.first_zxid_before)
            is_leader = leader_id == self.server_id
            world.committed(records if is_leader else up_to(driver.core.last_applied_zxid, records))
            serve(epoch, leader_id)

        unapplied.take_up_to = watched_take  # type: ignore[method-assign]
        driver._serve = watched_serve  # type: ignore[method-assign]

    def end(self, *, power_lost: bool) -> None:
        """End the process."""
        self.is_over = True
        self.machine.snapshots_received += self.log.events.count("snapshot_received")
        self.world.network.detach(self.server_id, power_lost=power_lost)
        self._inbox.clear()

    def resume(self) -> None:
        """Continue the process (SIGCONT) with the events that arrived meanwhile."""
        if self.is_paused and not self.is_over:
            self.is_paused = False
            inbox, self._inbox = self._inbox, []
            for callback in inbox:
                self.run(callback)
            self._fire_timer()

    def run(self, callback: Callable[[], None]) -> None:
        """Run a callback, after the pause if the process is paused; never after its end."""
        if self.is_over:
            return
        if self.is_paused:
            self._inbox.append(callback)
        else:
            callback()
            if self.driver.halted:
                text = f"server {self.server_id} has halted: {self.driver.halted}"
                raise Violation(text) from self._why()

    def _why(self) -> BaseException | None:
        """Return the exception that halted the server, if there is one."""
        errors = [values.get("exc_info") for _, _, values in self.log.records]
        return next((each for each in errors if isinstance(each, BaseException)), None)

    def after(self, delay_us: int, callback: Callable[[], None]) -> None:
        """Run a callback as `run` does, after a delay."""
        self.world.scheduler.after(delay_us, lambda: self.run(callback))

    # ---- the network's endpoint -----------------------------------------------------------------

    def link_opened(self, link: Link, dialled: bool) -> None:
        """See Endpoint."""
        if dialled:
            self.leader = self.world.machines[link.peer_address - 1].life

        def take() -> None:
            self._known.add(link)
            self.driver.link_opened(link, link.peer_address if dialled else 0)

        self.run(take)

    def dial_failed(self, target: int) -> None:
        """See Endpoint."""
        self.run(lambda: self.driver.dial_failed(target))

    def message_received(self, link: Link, message: bytes) -> None:
        """See Endpoint."""
        self.run(lambda: self._take_bytes(link, message))

    def _take_bytes(self, link: Link, message: bytes) -> None:
        if link not in self._known:
            return
        position, received = 0, []
        while (frame := frame_at(message, position, MAX_PEER_FRAME_BYTES)) is not None:
            received.append(decode_message(frame, PEER_VERSION))
            position = frame[3]
        assert position == len(message), "the frame is incomplete"
        self.driver.messages_received(link, received)

    def link_lost(self, link: Link) -> None:
        """See Endpoint."""

        def take() -> None:
            if link in self._known:
                self._known.remove(link)
                self.driver.link_lost(link)

        self.run(take)

    def datagram_received(self, source: int, message: Notification) -> None:
        """See Endpoint."""
        self.run(lambda: self.driver.notification_received(source, message))

    # ---- the driver's links --------------------------------------------------------------------

    def dial(self, server_id: int) -> None:
        """See Links."""
        self.world.network.dial(self.server_id, server_id)

    def notify(self, server_id: int, notification: Notification) -> None:
        """See Links."""
        sent = b"".join(encode_message(notification, 0, PEER_VERSION))
        frame = frame_at(sent, 0, MAX_SMALL_FRAME_BYTES)
        assert frame is not None, sent
        heard, _ = decode_message(frame, PEER_VERSION)
        self.world.network.send_datagram(self.server_id, server_id, heard)

    def send_message(self, link: Link, message: PeerMessage, context: int = 0) -> None:
        """See Links."""
        if link in self._known:
            link.send(b"".join(encode_message(message, context, PEER_VERSION)))

    def close_link(self, link: Link, reason: str) -> None:
        """See Links."""
        if link in self._known:
            self._known.remove(link)
            link.close()

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """See Links."""

    # ---- the driver's shell --------------------------------------------------------------------

    def send(
        self, connection: Connection, pieces: list[Piece], more: bool, zxid: int, now_ms: int
    ) -> None:
        """See Shell."""
        self.world.tell_client(connection, b"".join(map(bytes, pieces)))

    def session_attached(self, connection: Connection) -> None:
        """See Shell."""

    def close(self, connection: Connection, reason: str) -> None:
        """See Shell."""
        self.world.tell_client(connection, b"")

    def drop_clients(self) -> None:
        """See EnsembleShell."""
        self.world.drop_clients(self)

    def pause_reading(self, connection: Connection) -> None:
        """See Shell."""

    def resume_reading(self, connection: Connection) -> None:
        """See Shell."""

    def await_drain(self, connection: Connection) -> None:
        """See Shell."""

    def call_soon(self) -> None:
        """See Shell."""
        self.after(self._rng.randrange(200), self.driver.on_turn_end)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """See EnsembleShell."""
        self.after(delay_ms * 1_000, callback)

    def arm(self, deadline_ms: int | None) -> None:
        """See Shell."""
        if deadline_ms is None:
            return
        moment = max(self.clock.moment_us(deadline_ms), self.world.scheduler.now_us)
        if self._timer_us and self._timer_us <= moment:
            return
        self._timer_us = moment

        def fire() -> None:
            if self._timer_us == moment and not self.is_over:
                self._timer_us = 0
                if not self.is_paused:
                    self.run(self._fire_timer)

        self.world.scheduler.at(moment, fire)

    def _fire_timer(self) -> None:
        self.driver.fire_timer()
        self._timer_us = 0
        self.arm(self.driver.deadline_ms())

    def halt(self, reason: str) -> None:
        """See Shell."""
