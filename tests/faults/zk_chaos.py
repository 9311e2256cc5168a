"""Run real ensembles under load and faults, and check the recorded history.

    python -m tests.faults.zk_chaos --minutes 20
    python -m tests.faults.zk_chaos --server apache --minutes 2    # tests this program itself
    python -m tests.faults.zk_chaos --plant amnesia --rounds 3     # a fault that must be found

In each round, recorded clients use three or five servers with new directories while
`nemesis.Nemesis` injects faults. Then all faults end, and progress is required: every client is
served, a write through every server succeeds, and all servers reach the same zxid. All servers are
then killed, and `checkers.zk_history` compares all replies with a log: no acknowledged write is
lost, none is applied twice, and the guaranteed orders hold. In some rounds snapshots and logs are
purged, so that servers fall behind the log. An observer without faults then keeps the complete log.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.checkers.zk_history import MASK, check_history
from tests.checkers.zk_history import Violation as HistoryViolation
from tests.checkers.zk_records import History, Logged, to_lines
from tests.harness.downloads import zookeeper_jars
from tests.harness.ensembles import Ensemble, Maker, Zkserver
from tests.harness.originals import ApacheZooKeeper
from tests.harness.processes import StartError
from tests.harness.servers import Server, free_places
from tests.harness.waits import poll
from tests.jute_support import WRITES
from tests.oracle.zk.jute_client import Silence
from tests.oracle.zk.logs import apache_log, has_gap, zkserver_log
from tests.oracle.zk.recorder import Client, Numbers, history_of, prove, show
from tests.oracle.zk.servers import APACHE_SETTINGS, VERSION, ZKSERVER_SETTINGS, apache_problem
from tests.oracle.zk.settings import LONG_TIMEOUT_MS, MAX_BUFFER

from .cluster_network import ClusterNetwork
from .nemesis import Nemesis
from .proxies import Network
from .small_disks import SmallDisks, may_mount

CLIENTS: Final = 6
ROUND_S: Final = 40.0
HEAL_S: Final = 60.0
"""Time after the end of all faults in which every client must be served again."""
LEAST_WRITES: Final = 200
"""Successful writes of a round. On a slow machine, the clients continue without faults."""
SILENCE_S: Final = 2.0
SHORT_TIMEOUT_MS: Final = 1_500
"""Session timeout that a longer fault exceeds."""
RETRY_S: Final = 0.02
PATIENCE_S: Final = 4.0
"""Time without a connection after which a client gives up its session and opens a new one."""
TICK_MS: Final = 200
SNAP_COUNT: Final = 1_000
WITHOUT_A_LOG: Final = ("1", "4", "6")
"""Checks that need no log: the order of answered writes, sessions, and syncs."""
KINDS: Final = ("zkserver", "apache")


class Violation(Exception):
    """A guarantee of the ensemble was violated."""


class ChaosClient(Client):
    """A client that moves from server to server with its session until the faults are over."""

    silence_s = SILENCE_S
    tries_again = True

    def __init__(
        self, ports: Sequence[int], numbers: Numbers, seed: str, *, restricting: bool
    ) -> None:
        super().__init__(ports, numbers, seed, 1, restricting=restricting)
        self.is_over = threading.Event()
        """Set when all faults have ended: the client then writes once, reads all, and ends."""
        self.is_short = self._rng.random() < 0.4
        """Whether its sessions have a short timeout, so that they expire during longer faults."""
        self._last_port: int | None = None
        self._served_at = time.monotonic()
        self._pause = threading.Event()
        """Never set; used for interruptible waiting."""

    def finish_through(self, port: int) -> None:
        """End with a write through the given server, because all faults have ended."""
        self._last_port = port
        self.is_over.set()

    def _choose_port(self) -> int:
        if self.is_over.is_set() and self._last_port is not None:
            return self._last_port
        return super()._choose_port()

    def _open(self, timeout_ms: int) -> None:
        if self.is_short and timeout_ms == LONG_TIMEOUT_MS:
            timeout_ms = SHORT_TIMEOUT_MS
        now = time.monotonic()
        if now - self._served_at > PATIENCE_S:
            self._session, self._served_at = (0, bytes(16)), now
        super()._open(timeout_ms)

    def run(self) -> None:
        """Work until the faults are over, then write once more and read everything."""
        try:
            while not self.is_over.is_set():
                self._left = 1
                self._tolerantly(self._turn)
            self._drop()
            deadline = time.monotonic() + HEAL_S
            while not self._tolerantly(self._end_well):
                if time.monotonic() > deadline:
                    raise Violation(f"Progress: {self.name} is not served within {HEAL_S:g} s")
        except BaseException as error:
            self.failure = error
        finally:
            self._drop()

    def _end_well(self) -> bool:
        if self._connection is None:
            self._open(LONG_TIMEOUT_MS)
        if self._connection is None:
            return False
        answered = len(self.tape.calls)
        self._exchange([("create", (f"/end-{self.tape.connection}", b"", _OPEN_ACL, 0))])
        if self._connection is None or self.tape.calls[answered:][-1:] == []:
            return False
        self._read_all()
        return self._connection is not None

    def _tolerantly(self, action: Callable[[], Any]) -> bool:
        """Call `action`. Return False if the connection was lost or could not be opened."""
        try:
            found = action()
        except Silence, OSError:
            found = False
        if self._connection is not None:
            self._served_at = time.monotonic()
        if found is False or self._connection is None:
            self._drop()
            self._pause.wait(RETRY_S)
        return bool(found)


_OPEN_ACL: Final = ((31, "world", "anyone"),)


class Plan(NamedTuple):
    """The properties of a round, determined by its seed."""

    seed: str
    voters: int
    purges: bool
    """Whether snapshots and logs are purged. An observer then keeps the complete log."""
    small_disks: bool

    @property
    def witness(self) -> tuple[int, ...]:
        """Id of the observer without faults, if there is one."""
        return (self.voters + 1,) if self.purges else ()


def plan_of(kind: str, seed: str, servers: int | None) -> Plan:
    """Return the plan of a round."""
    rng = random.Random(f"{seed} plan")
    voters = servers or rng.choice((3, 3, 5))
    if kind == "apache":  # it ends on a full disk, with an incomplete record
        return Plan(seed, voters, purges=True, small_disks=False)
    return Plan(seed, voters, rng.random() < 0.4, rng.random() < 0.5 and may_mount())


def maker_of(kind: str, plan: Plan) -> Maker:
    """Return a function that creates the servers of a round."""
    if kind == "apache":
        timing = {"tickTime": TICK_MS, "initLimit": 25, "syncLimit": 10}
        return partial(
            ApacheZooKeeper,
            classpath=f"{zookeeper_jars(VERSION)}/*",
            settings=APACHE_SETTINGS | timing | {"preAllocSize": 1024},
            flags=(
                "-Xmx256m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
                f"-Djute.maxbuffer={MAX_BUFFER}",
                "-Dzookeeper.extendedTypesEnabled=true",
                # Prevent snapshots to learners, which would leave gaps in their logs.
                "-Dzookeeper.snapshotSizeFactor=1000000",
                "-Dzookeeper.commitLogCount=100000",
            ),
        )

    def make(directory: Path, place: Any, seen: Any) -> Server:
        keeps = place.server_id in plan.witness or not plan.purges
        settings = ZKSERVER_SETTINGS | {
            "tick-ms": TICK_MS,
            "preallocate-bytes": 65_536,
            "log-file-bytes": 262_144,
            "snap-count": SNAP_COUNT,
            "snap-retain-count": 1_000_000 if keeps else 3,
        }
        return Zkserver(directory, place, seen, settings=settings)

    return make


def behind_proxies(kind: str, plan: Plan, directory: Path) -> tuple[Network, Ensemble]:
    """Return the proxies and the servers of a round; neither is started.

    All zkservers connect to the addresses in their log, so a proxy must look up the sender of a
    connection. Only Linux allows that: elsewhere, some connections are not cut as requested.
    """
    make, places = maker_of(kind, plan), free_places(plan.voters, len(plan.witness))
    if kind == "apache" or sys.platform != "linux":
        network = Network(places)
        return network, Ensemble(make, directory, places, network.seen_by)
    network = ClusterNetwork(places, brokers=())
    network.store_members(make, directory)
    ensemble = Ensemble(make, directory, places, network.seen_by)
    network.servers = ensemble.servers
    return network, ensemble


class Round:
    """One round with its own ensemble."""

    def __init__(self, kind: str, plan: Plan, directory: Path, forgetful: Sequence[int]) -> None:
        self.kind = kind
        self.plan = plan
        self.counts: Counter[str] = Counter()
        self.deaths: list[str] = []
        self.logs: dict[int, Log] = {}
        self._forgetful = forgetful
        self._directory = directory

    def run(self, seconds: float) -> History:
        """Run the round and return the history with the log. Raises Violation, StartError."""
        plan = self.plan
        with ExitStack() as stack:
            disks = None
            if plan.small_disks:
                ids = [*range(1, plan.voters + 1), *plan.witness]
                disks = stack.enter_context(SmallDisks(self._directory, ids))
            network, ensemble = behind_proxies(self.kind, plan, self._directory)
            stack.enter_context(network)
            stack.enter_context(ensemble)
            numbers = Numbers()
            ports = [each.port for each in ensemble.servers]
            clients = [
                ChaosClient(
                    ports, numbers, f"{plan.seed}.{number}", restricting=self.kind != "apache"
                )
                for number in range(max(CLIENTS, len(ports)))
            ]
            nemesis = Nemesis(
                ensemble.servers,
                network,
                disks,
                random.Random(f"{plan.seed} nemesis"),
                spared=plan.witness,
                forgetful=self._forgetful,
            )
            for client in clients:
                client.start()
            try:
                nemesis.run(seconds, lambda: all(each.failure is None for each in clients))
                self._await_writes(clients)
            finally:
                self.counts, self.deaths = nemesis.counts, nemesis.deaths
                for number, client in enumerate(clients):
                    client.finish_through(ports[number % len(ports)])
            self._await_end(clients)
            self._await_agreement(ensemble)
            ensemble.kill()
            return history_of(clients)._replace(log=self._log(ensemble))

    def _await_writes(self, clients: list[ChaosClient]) -> None:
        def count() -> int:
            return sum(each.tape.successful_writes for each in clients)

        poll(
            lambda: count() >= LEAST_WRITES or any(each.failure is not None for each in clients),
            HEAL_S,
            lambda: Violation(f"Progress: {count()} writes succeeded, {LEAST_WRITES} are required"),
            pause_s=RETRY_S,
        )

    def _await_end(self, clients: list[ChaosClient]) -> None:
        for client in clients:
            client.join()
        for client in clients:
            if client.failure is not None:
                raise client.failure

    def _await_agreement(self, ensemble: Ensemble) -> None:
        try:
            ensemble.wait_until_serving(HEAL_S, equal=True)
        except StartError as error:
            raise Violation(f"Progress: {error}") from error

    def _log(self, ensemble: Ensemble) -> list[Logged] | None:
        """Return a complete log, or None. Logs must be equal where they overlap.

        Apache ZooKeeper keeps log files that a snapshot has replaced, including transactions that
        were never committed. Only the observer's log is therefore reliable.
        """
        self.logs = {
            each.server_id: self._read(each)
            for each in ensemble.servers
            if self.kind != "apache" or each.server_id in self.plan.witness
        }
        logs = [each for each in self.logs.values() if each.entries]
        longest = max(logs, key=lambda each: len(each.entries))
        at = {each.zxid: each for each in longest.entries}
        for server_id, log in self.logs.items():
            for each in log.entries:
                if longest.covers(each.zxid) and at.get(each.zxid) != each:
                    text = f"server {server_id} has {each}, another {at.get(each.zxid)}"
                    raise Violation(f"SameLog: {text}")
        if longest.is_whole:
            return longest.entries
        self.counts["rounds without a complete log"] += 1
        return None

    def _read(self, server: Server) -> Log:
        if self.kind == "apache":
            entries = without_second_closes(apache_log(server.log_directory))
            return Log(entries, is_whole=not has_gap(entries))
        return Log(*zkserver_log(server.log_directory, server.server_id))


class Log(NamedTuple):
    """The log of a server at the end of a round."""

    entries: list[Logged]
    is_whole: bool
    """Whether the log starts with the first transaction."""

    def covers(self, zxid: int) -> bool:
        """Whether the zxid lies within the range of the log."""
        return self.entries[0].zxid <= zxid <= self.entries[-1].zxid


def check_acknowledged(history: History, log: Log) -> list[HistoryViolation]:
    """Check that every acknowledged write in the range of an incomplete log is in that log."""
    at = {each.zxid: each for each in log.entries}
    last = log.entries[-1].zxid
    found = []
    for call in history.calls:
        if call.received_ns is None or call.name not in WRITES:
            continue
        entry = at.get(call.zxid)
        if call.zxid > last or (log.covers(call.zxid) and entry is None):
            found.append(HistoryViolation("5 Unknown", f"acknowledged, but not in the log: {call}"))
        elif entry is not None and (entry.session, entry.xid & MASK) != (
            call.session,
            call.xid & MASK,
        ):
            found.append(HistoryViolation("5 Unknown", f"{entry} is not {call}"))
    return found


def without_second_closes(log: list[Logged]) -> list[Logged]:
    """Mark repeated closes of a session, which Apache ZooKeeper can log, as without effect."""
    closed: set[int] = set()
    found = []
    for each in log:
        is_second = each.kind == "close" and each.session in closed
        found.append(each._replace(kind="other") if is_second else each)
        if each.kind == "close":
            closed.add(each.session)
    return found


class Chaos:
    """Runs rounds and adds up their counts."""

    def __init__(self, kind: str, directory: Path, *, plant: bool, servers: int | None) -> None:
        self.kind = kind
        self.totals: Counter[str] = Counter()
        self._directory = directory
        self._plant = plant
        self._servers = servers

    def round(self, seed: str, seconds: float) -> History:
        """Run and check one round. Raises Violation, and then keeps the files of the round."""
        plan = plan_of(self.kind, seed, self._servers)
        if self._plant and self.kind == "zkserver":
            plan = plan._replace(purges=False)  # data that was purged cannot be missing
        forgetful = tuple(range(1, plan.voters // 2 + 2)) if self._plant else ()
        directory = self._directory / seed
        one = Round(self.kind, plan, directory, forgetful)
        try:
            history = one.run(seconds)
            report = check_history(history)
            violations = report.violations
            if history.log is None:  # the result of unanswered writes is unknown
                violations = [v for v in violations if v.check.startswith(WITHOUT_A_LOG)]
                if self.kind != "apache":
                    for log in one.logs.values():
                        violations += check_acknowledged(history, log)
            if violations:
                with (self._directory / f"{seed}.jsonl").open("w") as file:
                    file.writelines(f"{line}\n" for line in to_lines(history))
                show(report._replace(violations=violations))
                raise Violation(f"{len(violations)}, first: {violations[0]}")
            if self.kind == "zkserver" and one.deaths and not plan.small_disks:
                raise Violation(f"ServerEnded: {one.deaths[0]}")
        finally:
            self.totals += one.counts
        self.totals.update(report.counts)
        print(f"round {seed}: {plan}, {dict(one.counts)}, {dict(report.counts)}", flush=True)
        for each in one.deaths:
            print(f"  {each}")
        shutil.rmtree(directory, ignore_errors=True)
        return history


def main() -> int:
    """Run rounds. The exit status is 1 after a violation, or if a planted fault was not found."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--server", choices=KINDS, default="zkserver")
    options.add_argument("--servers", type=int, help="number of voters (default: 3 or 5 at random)")
    options.add_argument("--minutes", type=float, default=20)
    options.add_argument("--rounds", type=int, help="number of rounds, instead of --minutes")
    options.add_argument("--round-seconds", type=float, default=ROUND_S)
    options.add_argument("--seed", type=int)
    options.add_argument(
        "--from-round", type=int, default=0, help="number of the first round of the seed"
    )
    options.add_argument("--plant", choices=["amnesia"], help="plant a fault that must be found")
    options.add_argument(
        "--prove", action="store_true", help="also plant faults in the last history"
    )
    found = options.parse_args()
    if found.server == "apache" and (problem := apache_problem()) is not None:
        print(f"skipped: {problem}")
        return 0
    # Exit normally on SIGTERM, so that the servers are stopped and the disks are unmounted.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    round_s = min(found.round_seconds, 60 * found.minutes)
    seed = random.SystemRandom().getrandbits(32) if found.seed is None else found.seed
    directory = Path(tempfile.mkdtemp(prefix="zk-chaos-"))
    chaos = Chaos(found.server, directory, plant=found.plant is not None, servers=found.servers)
    deadline, number, name = time.monotonic() + 60 * found.minutes, found.from_round, ""
    print(f"chaos of an ensemble: {found.server}, seed {seed}", flush=True)
    missed: list[str] = []
    whole: History | None = None
    try:
        while (
            number - found.from_round < found.rounds
            if found.rounds
            else time.monotonic() < deadline
        ):
            name = f"{seed}.{number}"
            history = chaos.round(name, round_s)
            if history.log is not None:
                whole = history
            number += 1
    except (Violation, StartError, AssertionError) as violation:
        print(f"round {name}: VIOLATION {violation}\nkept: {directory}")
        if found.plant:
            print("the planted fault was found")
            shutil.rmtree(directory, ignore_errors=True)
            return 0
        again = f"--seed {seed} --from-round {number} --round-seconds {round_s:g}"
        print(f"repeat with: --server {found.server} {again}")
        return 1
    if found.prove and whole is not None:
        missed = prove(whole, seed)
        print(f"planted in the last history, not found: {missed or 'none'}")
    print(f"{number - found.from_round} rounds, 0 violations: {dict(chaos.totals)}")
    shutil.rmtree(directory, ignore_errors=True)
    if found.plant:
        print("the planted fault was NOT found")
    return 1 if found.plant or missed else 0


if __name__ == "__main__":
    sys.exit(main())
