"""A simulated ensemble whose operator breaks ZAB's assumption that a quorum keeps its disks.

The operator wipes directories, restores old copies, imports a member's state, and brings in the
directories of another ensemble with the same id. Writes may be lost, so the clients' history is not
checked. The invariants are:

    Agreement    servers that serve under one leader have the same state at the same zxid
    Progress     no server halts, and without faults all of them serve
    Undisturbed  a stranger that returns to a serving quorum doesn't end the leader's term
    Exportable   each foreign history can be exported, and is the state that its server had
"""

from collections.abc import Callable, Iterable
from typing import Final

from duolog_cluster.sim.disk import SimDisk
from duolog_runtime.disk.files import make_directory
from tests.sim.script import Script
from tests.sim.violation import Violation
from zkserver.storage.file_header import Identity, write_small_file
from zkserver.storage.recovery import INITIALIZE
from zkserver.storage.removal import set_aside_folders
from zkserver.tools.importing import Imported, forget_members, write_directory
from zkserver.tools.json_lines import dump_line, parse_state, state_lines
from zkserver.tools.salvage import salvage
from zkserver.tree.state import ReplicatedState

from .served_server import DIRECTORY, ENSEMBLE_ID, Life, Machine
from .served_world import ServedWorld

DISASTERS: Final = 4
Copy = dict[str, bytes]
"""The files of a data directory, by name."""


def _export(state: ReplicatedState) -> list[str]:
    return [dump_line(line) for line in state_lines(state)]


class StrangerWorld(ServedWorld):
    """Three servers, sometimes with an observer, whose directories are replaced."""

    reconfigure_rates = (0.0,)
    trouble_rates = (0.0, 0.01, 0.03)

    def __init__(self, seed: int, script: Script | None = None) -> None:
        super().__init__(seed, script)
        self._copies: list[dict[Machine, Copy]] = []
        for machine in self.machines:
            machine.upgrade()

    async def run(self) -> None:  # type: ignore[override]
        """Run the history of the seed. Raises Violation."""
        trouble = self.trouble
        self._recover()
        self._work(trouble)
        other_ensemble = self._copy_all()
        self._replace({machine: {} for machine in self.machines})
        self._recover()
        self._work(trouble)

        self._return_stranger(other_ensemble)
        for _ in range(DISASTERS):
            self._copy_all()
            self._work(trouble)
            self._disaster()
            self._work(trouble)
            if self.rng.random() < 0.5:
                self._recover()
        self._recover()

    def committed(self, records: Iterable[bytes]) -> None:
        """Ignore commits, because different histories use the same zxids."""

    def set_history_aside(self, life: Life, work: Callable[[], None]) -> None:
        """Check that the new folder exports the state which the directory had."""
        disk = life.machine.disk
        if disk.exists(f"{DIRECTORY}/foreign"):  # another attempt after a full disk
            work()
            return

        state = salvage(disk, DIRECTORY).state
        known = set_aside_folders(disk, DIRECTORY)
        work()
        if not state.last_applied_zxid:
            return

        self.mark("history set aside")
        (name,) = set(set_aside_folders(disk, DIRECTORY)) - set(known)
        saved, damage = salvage(disk, f"{DIRECTORY}/{name}")
        if damage or _export(saved) != _export(state):
            raise Violation(f"Exportable: {name} of server {life.server_id} differs: {damage}")

    # ---- the operator ---------------------------------------------------------------------------

    def _copy_all(self) -> dict[Machine, Copy]:
        copies = {}
        for machine in self.machines:
            files = machine.disk.contents().items()
            names = {path.removeprefix(f"{DIRECTORY}/"): data for path, data in files}
            copies[machine] = {name: data for name, data in names.items() if "/" not in name}
        self._copies.append(copies)
        return copies

    def _replace(self, directories: dict[Machine, Copy]) -> None:
        """Stop servers and give them other directories. They restart at random times."""
        for machine, copy in directories.items():
            self._crash(machine)
            machine.disk = SimDisk(self.rng, checks_open_files=True)
            make_directory(machine.disk, DIRECTORY)
            for name, data in copy.items():
                write_small_file(machine.disk, DIRECTORY, name, data)

    def _disaster(self) -> None:
        rng = self.rng
        victims = rng.sample(self.machines, rng.choice((1, 2, 2, 3)))
        kind = rng.choice(("wiped", "restored", "restored from several copies", "imported"))
        self.mark(kind)

        if kind == "restored":
            copies = rng.choice(self._copies)
            self._replace({machine: copies[machine] for machine in victims})
        elif kind == "restored from several copies":
            self._replace({machine: rng.choice(self._copies)[machine] for machine in victims})
        elif kind == "imported" and self._lives():
            self._import(_export(rng.choice(self._lives()).driver.core.state), victims)
        else:
            self._replace({machine: {} for machine in victims})

        # Without this file, empty servers would wait for the data of the others.
        if kind == "wiped" and rng.random() < 0.7:
            for machine in victims:
                write_small_file(machine.disk, DIRECTORY, INITIALIZE, b"")

        # Isolate the other servers, or the one with the most data would nearly always win.
        if rng.random() < 0.7:
            for machine in self.machines:
                if machine not in victims:
                    self._isolate(machine, rng.randrange(6_000_000))
        self.scheduler.run_for(2_500)

    def _import(self, lines: list[str], victims: list[Machine]) -> None:
        self._replace({machine: {} for machine in victims})
        for machine in victims:
            state = parse_state(lines)
            forget_members(state)
            identity = Identity(ENSEMBLE_ID, machine.server_id)
            write_directory(machine.disk, DIRECTORY, Imported(state, 0, ""), identity, self.rng)

    def _return_stranger(self, other_ensemble: dict[Machine, Copy]) -> None:
        """Give one learner of a healthy ensemble the directory of its namesake in another one."""
        self._recover()
        leader = next(life for life in self._lives() if life.driver.mode == "leader")
        machine = self.rng.choice([each for each in self.machines if each is not leader.machine])
        known_count = len(leader.log.records)
        self._replace({machine: other_ensemble[machine]})
        self._recover()

        reasons = [values.get("reason", "") for _, _, values in leader.log.records[known_count:]]
        if any("has already accepted" in reason for reason in reasons):
            raise Violation(f"Undisturbed: server {machine.server_id} has ended the leader's term")

    # ---- clients and checks ---------------------------------------------------------------------

    def _work(self, trouble: float) -> None:
        """Let new clients write for a while. The old ones may have seen zxids that are gone."""
        for client in self.clients:
            if client.connection is not None:
                self._lose(client)
            client.session = (0, bytes(16))

        actions = [self._request] * 3 + [self._pass] * 3 + [self._hear] * 4
        for _ in range(self.rng.choice((10, 60, 150))):
            self.rng.choice(actions)()
            if self.rng.random() < trouble:
                self._trouble()
        self._check_agreement()

    def _recover(self) -> None:
        self._heal()
        self._await("Progress", self._is_at_rest)
        self._check_agreement()

    def _check_agreement(self) -> None:
        """Compare each leader with the learners that have applied as much as it has."""
        for leader in self._lives():
            state = leader.driver.core.state
            for life in self._lives():
                is_learner = life is not leader and life.leader is leader and life.driver.mode
                other = life.driver.core.state
                if not is_learner or leader.driver.peer.epoch != life.driver.peer.epoch:
                    continue
                if other.last_applied_zxid == state.last_applied_zxid and leader.driver.mode:
                    self.mark("states compared")
                    if (_export(other), other.secret) != (_export(state), state.secret):
                        raise Violation(f"Agreement: server {life.server_id} has another tree")
