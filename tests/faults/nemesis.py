"""Inject random faults into the servers of a real ensemble while clients work, and end them.

    kill       SIGKILL, then a restart with the same data; one server, several, or all
    suspend    SIGSTOP, then SIGCONT
    partition  cut connections between servers: isolate a server, cut one direction, or cut a
               random set of directions
    fill       fill a server's disk; needs a small disk for each server
    restore    copy a broker's directory while it runs or after a stop, and start it later with
               the copy
    flip       flip bits in the segments of a broker

Only one broker at a time has lost data: before the next restore or flip, all faults end and all
ISRs become complete.

Every second fault affects the leader, or the controller of brokers. Faults overlap, and sometimes
all of them end. One seed determines the faults, but not their exact timing.
"""

import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from tests.harness.clusters import Kbroker
from tests.harness.servers import Server

from .broker_files import BrokerFiles
from .proxies import Network, Way
from .small_disks import SmallDisks

HOLD_S: Final = ((0.05, 1.0), (0.1, 3.0), (0.1, 3.0), (3.0, 6.0))
"""Ranges of the duration of a fault. Each fault uses a random one."""
PAUSE_S: Final = (0.05, 1.5)
CALM_EVERY: Final = 8
"""Number of faults after which all faults end for a short time."""
CALM_S: Final = 1.5
FORGET_AT: Final = 4
FORGET_S: Final = 20.0
FORGOTTEN_S: Final = 8.0
"""Time for clients to give up their sessions and write to the servers that lost their data."""
RETURN_S: Final = 10.0
FLIPS: Final = 6
"""Number of bits that one fault flips."""
_STEP_S: Final = 0.02


class Nemesis:
    """The faults of one round."""

    def __init__(
        self,
        servers: Sequence[Server],
        network: Network,
        disks: SmallDisks | None,
        rng: random.Random,
        *,
        spared: Sequence[int] = (),
        forgetful: Sequence[int] = (),
        pause_s: tuple[float, float] = PAUSE_S,
        files: BrokerFiles | None = None,
    ) -> None:
        """Prepare the faults without starting them.

        `spared` contains the ids of servers without faults, including faults of their connections.
        `forgetful` contains the ids of a quorum that loses its data once. No ensemble survives
        that, so the checks must detect it. `pause_s` is the range of the time between two faults.
        With `files`, brokers are also restored and damaged.
        """
        self.counts: Counter[str] = Counter()
        """Number of faults by kind."""
        self.deaths: list[str] = []
        """Last output of the servers that ended without being killed."""
        self._killed: set[int] = set()
        self._pause = threading.Event()
        """Never set; used for interruptible waiting."""
        self._pause_s = pause_s
        self._network = network
        self._disks = disks
        self._files = files
        self._has_loss = False
        self._rng = rng
        self._victims = [each for each in servers if each.server_id not in spared]
        self._forgetful = frozenset(forgetful)
        self._spared = frozenset(spared)
        self._ends: list[tuple[float, Callable[[], None]]] = []
        """(time, function that ends a fault)."""

    def run(self, seconds: float, keep_going: Callable[[], bool]) -> None:
        """Inject faults for the given time, then end all of them."""
        deadline = time.monotonic() + seconds
        count = 0
        while time.monotonic() < deadline and keep_going():
            count += 1
            if self._forgetful and count == FORGET_AT:
                self._forget()
            if count % CALM_EVERY == 0:
                self.end_all()
                self._pass(CALM_S)
            self._harm()
            self._pass(self._rng.uniform(*self._pause_s))
        self.end_all()

    def begin(self, kind: str, victim: Server) -> None:
        """Kill, suspend or isolate one server until `end_all`."""
        self.counts[kind] += 1
        if kind == "kill":
            self._kill(victim)
        elif kind == "suspend":
            victim.send_signal(signal.SIGSTOP)
        else:
            self._network.cut([way for way in self._network.ways() if victim.server_id in way])

    def end_all(self) -> None:
        """End all faults and start every server that is not running."""
        self.look_for_deaths()
        for _, end in sorted(self._ends, key=lambda each: each[0]):
            end()
        self._ends.clear()
        self._network.heal(self._network.ways())
        for each in self._victims:
            self._resume(each)
            self._restart(each)

    def _pass(self, seconds: float) -> None:
        """Wait. End faults that are due, and record servers that ended without being killed."""
        deadline = time.monotonic() + seconds
        while (now := time.monotonic()) < deadline:
            self.look_for_deaths()
            for each in [each for each in self._ends if each[0] <= now]:
                self._ends.remove(each)
                each[1]()
            self._pause.wait(_STEP_S)

    def look_for_deaths(self) -> None:
        """Add the servers that have ended by themselves to `deaths`, and restart them later."""
        for each in self._victims:
            if not each.is_running and each.server_id not in self._killed:
                self.counts["ended without being killed"] += 1
                self.deaths.append(str(each.problem("ended without being killed")))
                self._killed.add(each.server_id)
                self._until_later(partial(self._restart, each))

    def _until_later(self, end: Callable[[], None]) -> None:
        hold_s = self._rng.uniform(*self._rng.choice(HOLD_S))
        self._ends.append((time.monotonic() + hold_s, end))

    def _harm(self) -> None:
        rng = self._rng
        kinds = ["kill", "kill", "suspend", "partition", "partition"]
        if self._disks is not None:
            kinds.append("fill")
        if self._files is not None:
            kinds += ["restore", "restore", "flip", "flip"]
        kind, victims = rng.choice(kinds), self._choose()
        self.counts[kind] += 1
        match kind:
            case "kill":
                if rng.random() < 0.15:
                    self.counts["kill of all"] += 1
                    victims = self._victims
                for each in victims:
                    self._kill(each)
                self._until_later(partial(_each, self._restart, victims))
            case "suspend":
                for each in victims:
                    each.send_signal(signal.SIGSTOP)
                self._until_later(partial(_each, self._resume, victims))
            case "partition":
                ways = self._some_ways(victims)
                self._network.cut(ways)
                self._until_later(partial(self._network.heal, ways))
            case "fill":
                assert self._disks is not None
                owners = [each for each in self._victims if each.server_id in self._disks]
                victims = [each for each in victims if each in owners] or [rng.choice(owners)]
                for each in victims:
                    keep_bytes = rng.choice((0, 0, 4_096, 100_000))
                    self._disks.fill(each.server_id, keep_bytes=keep_bytes)
                self._until_later(partial(_each, self._empty, victims))
            case "restore":
                self._back_up(*self._next_loser())
            case "flip":
                files, broker = self._next_loser()
                self.counts["flipped bits"] += sum(files.flip(broker, rng) for _ in range(FLIPS))
                if rng.random() < 0.3:  # so that the recovery reads them
                    self._kill(broker)
                    self._restart(broker)
                self._pass(CALM_S)  # for the readers

    def _next_loser(self) -> tuple[BrokerFiles, Kbroker]:
        """Wait until all replicas are sound, and choose the broker that loses data next."""
        files = self._files
        assert files is not None
        if self._has_loss:
            self.end_all()
            files.wait_until_in_sync()
            self.counts["flipped bits undone"] += files.undo_flips()
            self._pass(CALM_S)  # a broker may just have found its loss
            files.wait_until_in_sync()
        self._has_loss = True
        return files, self._rng.choice(files.brokers)

    def _back_up(self, files: BrokerFiles, broker: Server) -> None:
        if self._rng.random() < 0.5 and broker.is_running:
            self.counts["restore of a copy after a stop"] += 1
            self._stop(broker)
            files.back_up(broker)
            self._restart(broker)
        else:
            files.back_up(broker)
        deadline = time.monotonic() + RETURN_S
        while not broker.glance().mode and time.monotonic() < deadline:
            self._pass(0.2)  # a copy becomes older only while the broker serves
        self._until_later(partial(self._restore, files, broker))

    def _restore(self, files: BrokerFiles, broker: Server) -> None:
        self._rng.choice((self._kill, self._kill, self._stop))(broker)
        files.restore(broker)
        self._restart(broker)

    def _forget(self) -> None:
        """Restart a quorum without its data, and the other servers later."""
        self.end_all()
        self._pass(CALM_S)
        self.counts["loss of a quorum's data"] += 1
        for each in self._victims:
            self._kill(each)
        for each in self._victims:
            if each.server_id in self._forgetful:
                each.forget()
                self._restart(each)
        deadline = time.monotonic() + FORGET_S
        while time.monotonic() < deadline:
            self._pass(CALM_S)
            if any(each.glance().mode == "leader" for each in self._victims):
                self.counts["a quorum without its data served"] += 1
                self._pass(FORGOTTEN_S)
                break
        for each in self._victims:
            self._restart(each)

    def _choose(self) -> list[Server]:
        """Select one server, or sometimes two. In half of the cases one of them is the leader."""
        rng = self._rng
        victims = rng.sample(self._victims, min(len(self._victims), rng.choice((1, 1, 1, 2))))
        aim = rng.random()
        if aim < 0.5 and (leaders := self._leaders()):
            leader = leaders[int(2 * aim * len(leaders))]
            if leader not in victims:
                victims[0] = leader
        return victims

    def _leaders(self) -> list[Server]:
        return [each for each in self._victims if each.glance().mode == "leader"]

    def _some_ways(self, victims: list[Server]) -> list[Way]:
        ids = {each.server_id for each in victims}
        ways = [each for each in self._network.ways() if not self._spared.intersection(each)]
        crossing = [way for way in ways if (way[0] in ids) != (way[1] in ids)]
        match self._rng.choice(("both", "both", "out", "in", "some")):
            case "both":
                return crossing
            case "out":
                return [way for way in crossing if way[0] in ids]
            case "in":
                return [way for way in crossing if way[1] in ids]
            case _:
                return self._rng.sample(ways, self._rng.randrange(1, len(ways)))

    def _kill(self, server: Server) -> None:
        self.look_for_deaths()
        self._killed.add(server.server_id)
        server.kill()

    def _stop(self, server: Server) -> None:
        self.look_for_deaths()
        self._killed.add(server.server_id)
        server.stop()

    def _restart(self, server: Server) -> None:
        if not server.is_running:
            self.look_for_deaths()
            server.start()
            self._killed.discard(server.server_id)

    def _resume(self, server: Server) -> None:
        if server.is_suspended:
            server.send_signal(signal.SIGCONT)

    def _empty(self, server: Server) -> None:
        assert self._disks is not None
        self._disks.free(server.server_id)


def _each(action: Callable[[Server], None], servers: list[Server]) -> None:
    for server in servers:
        action(server)
