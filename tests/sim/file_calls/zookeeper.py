"""Scenarios of zkserver and its offline tools.

The invariants of `tests.sim.zk.zkserver_world` apply. After a tool has failed, a server has all
znodes or refuses to start, and the same command then succeeds.
"""

import random
from collections.abc import Callable, Container
from contextlib import closing
from functools import partial
from typing import Final

from duolog_cluster.sim.call_faults import CallFault, FaultKind
from duolog_cluster.sim.disk import SimDisk
from duolog_protocol.errors import DataDirectoryError, DiskFullError, StorageError
from tests.sim.failed_syncs import remove_failed_sync_file
from tests.sim.violation import Violation
from tests.sim.zk.zkserver_world import DIRECTORY, ServerWorld
from zkserver.storage.file_header import Identity
from zkserver.storage.recovery import LOCK, DataDirectory
from zkserver.tools.import_target import ImportTarget, import_state
from zkserver.tools.importing import Imported
from zkserver.tools.json_lines import state_lines
from zkserver.tools.read_only import read_state
from zkserver.tools.taking import take_snapshot
from zkserver.tree.state import ReplicatedState

from .sweep import Scenario

SEED: Final = 3
Tool = Callable[[SimDisk, str, ReplicatedState], None]


class ServerCase(ServerWorld):
    """A server that takes a snapshot after every few writes, and has no fault but the case's."""

    def __init__(self) -> None:
        super().__init__(SEED)
        self.calm_down()
        self.snap_count = 4
        self.log_file_bytes = 2_048
        self.data = None

    def serve(self, writes_count: int) -> None:
        """Start the server, and write until it stops."""
        self.data = None
        self._boot()
        for client in self.clients:
            if not self.halted:
                self._connect(client)
        for _ in range(writes_count):
            if not self.halted:
                self._write()
                self._settle()

    def check_restarts(self, how: str) -> None:
        """End the process and the fault. The next starts must succeed, and find the same tree."""
        self._die(how)
        self.faults.calls = None
        for writes_count in (6, 0, 0):
            self.serve(writes_count)
            if self.halted:
                raise Violation(f"the server did not start on a healthy disk: {self.halted}")
            self._die("process")


def _ending(fault: CallFault) -> str:
    return ["order", "process", "power"][fault.first % 3]


def writes(fault: CallFault) -> None:
    """A new server writes, takes snapshots, and purges the oldest."""
    case = ServerCase()
    case.faults.calls = fault
    case.serve(20)
    case.check_restarts(_ending(fault))


def recovery(fault: CallFault) -> None:
    """The disk fails while the server recovers from a power failure."""
    case = ServerCase()
    case.serve(10)
    case._die("power")
    case.faults.calls = fault
    case.serve(1)
    case.check_restarts(_ending(fault))


def _stopped_member(writes_count: int) -> tuple[SimDisk, DataDirectory]:
    member = ServerCase()
    member.serve(writes_count)
    member._die("order")
    data = DataDirectory(member.disk, DIRECTORY, 1, random.Random(1))
    list(data.records())
    return member.disk, data


def _obey_leader(
    disk: SimDisk,
    fault: CallFault,
    steps: list[Callable[[], None]],
    zxid: int,
    others: Container[int],
) -> None:
    """Take steps that make the log end at `zxid`. Only if they fail may it end at the `others`."""
    disk.faults.calls = fault
    has_stopped = False
    try:
        for step in steps:
            try:
                step()
            except DiskFullError:
                fault.end()
                step()
    except OSError, StorageError:
        has_stopped = True
    disk.faults.calls = None

    disk.crash()
    for _ in range(2):
        with closing(DataDirectory(disk, DIRECTORY, 1, random.Random(1))) as data:
            list(data.records(may_be_half=True))
        last_zxid = data.log.last_zxid
        if last_zxid != zxid and not (has_stopped and last_zxid in others):
            raise Violation(f"NoAckedWriteLost: the log ends at {last_zxid:#x}, not {zxid:#x}")


def installation(fault: CallFault) -> None:
    """A member replaces its state by its leader's snapshot. A full disk only delays that."""
    zxid, chunks = _stopped_member(10)[1].newest_snapshot()
    disk, data = _stopped_member(2)
    writer = data.receive_snapshot(zxid)
    for chunk in chunks:
        writer.write(chunk)
    writer.seal()

    steps = [partial(data.begin_install, writer, zxid), partial(data.finish_install, zxid)]
    others = [] if fault.kind is FaultKind.FULL else [data.log.last_zxid]
    _obey_leader(disk, fault, steps, zxid, others)


def truncation(fault: CallFault) -> None:
    """A member sets its last writes aside, with the snapshots that contain them."""
    disk, data = _stopped_member(10)
    zxid = data.earliest_state_zxid() + 1
    others = range(zxid, data.log.last_zxid + 1)
    _obey_leader(disk, fault, [partial(data.truncate_to, zxid)], zxid, others)


def foreign_history(fault: CallFault) -> None:
    """A member sets its whole history aside."""
    disk, data = _stopped_member(10)
    _obey_leader(disk, fault, [partial(data.set_history_aside, 5)], 0, [data.log.last_zxid])


def _with_tool(directory: str, run: Tool, fault: CallFault) -> None:
    """Run a tool that leaves the stopped server's znodes in `directory`."""
    case = ServerCase()
    case.serve(10)
    case._die("order")
    disk = case.disk
    state = read_state(disk, DIRECTORY)
    znodes = list(state_lines(state))

    def check_start() -> None:
        remove_failed_sync_file(disk, directory)
        with closing(DataDirectory(disk, directory, 1, random.Random(1))) as data:
            list(data.records())
        if list(state_lines(read_state(disk, directory))) != znodes:
            raise Violation(f"NoAckedWriteLost: {directory} starts with other znodes")

    case.faults.calls = fault
    try:
        run(disk, directory, state)
        has_failed = False
    except OSError, StorageError:
        has_failed = True
    case.faults.calls = None
    if disk.failed_sync_count or fault.first % 2:
        disk.crash()
    else:
        disk.kill()

    if has_failed:
        # A tool that could create nothing leaves what it has found: no data directory.
        is_untouched = not disk.exists(directory) or disk.list(directory) in ([], [LOCK])
        try:
            if not is_untouched:
                check_start()
        except DataDirectoryError as refusal:
            if "`zkserver import` command again" not in str(refusal):
                raise
        run(disk, directory, state)
    check_start()


def _import(disk: SimDisk, directory: str, state: ReplicatedState) -> None:
    target = ImportTarget(directory, 1, ensemble_id=7)
    imported = Imported(state, 0, "an export")
    rng = random.Random(2)
    import_state(disk, target, imported, Identity(7, 1), rng, drops_sessions=False)


def _take_snapshot(disk: SimDisk, directory: str, _state: ReplicatedState) -> None:
    take_snapshot(disk, directory, random.Random(2), retain_count=1, note=lambda _text: None)


SCENARIOS: Final[dict[str, Scenario]] = {
    "zk-writes": writes,
    "zk-recovery": recovery,
    "zk-installation": installation,
    "zk-truncation": truncation,
    "zk-foreign-history": foreign_history,
    "zk-import": partial(_with_tool, "/new", _import),
    "zk-import-in-place": partial(_with_tool, DIRECTORY, _import),
    "zk-snapshot": partial(_with_tool, DIRECTORY, _take_snapshot),
}
