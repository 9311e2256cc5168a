"""The image's move of its data to a volume, with a power failure after the fault."""

import itertools
import random
from contextlib import suppress
from dataclasses import replace
from typing import Final

from duolog_cluster.image.volume_move import Attributes, VolumeMove
from duolog_cluster.sim.call_faults import CallFault, FaultKind
from duolog_cluster.sim.disk import PowerLoss, SimDisk
from duolog_runtime.disk.files import make_directory
from kbroker.storage.directory.text_files import write_atomically
from tests.sim.violation import Violation

SOURCE: Final = "/data/kbroker"
FILES: Final = {"meta.properties": b"id", "orders-0/0.log": b"2 chairs", "metadata/log.1": b"zk"}


class NoAttributes(Attributes):
    def copy_link(self, source: str, target: str) -> bool:
        return False

    def copy(self, source: str, target: str) -> None:
        pass


def _start(disk: SimDisk) -> None:
    move = VolumeMove(disk, NoAttributes(), "kbroker", "/volume")
    move.finish([SOURCE])
    if disk.exists(SOURCE):
        move.run(SOURCE, "today")


def _files_in(disk: SimDisk, directory: str) -> dict[str, bytes]:
    contents = disk.contents().items()
    prefix = f"{directory}/"
    return {path.removeprefix(prefix): data for path, data in contents if path.startswith(prefix)}


def move(fault: CallFault) -> None:
    """The first start meets the fault, and the power fails at each further sync or rename."""
    for power_loss_step in itertools.count(1):
        own_fault = fault if power_loss_step == 1 else replace(fault, seen_count=0, failed=[])
        if not _move_until_power_loss(own_fault, power_loss_step):
            fault.failed += own_fault.failed
            return


def _move_until_power_loss(fault: CallFault, power_loss_step: int) -> bool:
    """Return whether the first start has got as far as the power failure."""
    steps_left = -1

    def on_step(_when: str, _kind: str, _path: str) -> None:
        nonlocal steps_left
        steps_left -= 1
        if not steps_left:
            disk.faults.calls = CallFault(FaultKind.IO_ERROR, 1, 1_000)  # nothing is undone
            raise PowerLoss

    disk = SimDisk(random.Random(f"{fault.first} {power_loss_step}"), crash_points=on_step)
    make_directory(disk, "/volume")
    for name, data in FILES.items():
        make_directory(disk, f"{SOURCE}/{name}".rpartition("/")[0])
        write_atomically(disk, f"{SOURCE}/{name}", data)

    steps_left = power_loss_step
    disk.faults.calls = fault
    with suppress(OSError, PowerLoss):
        _start(disk)
    if has_lost_power := steps_left <= 0:
        disk.crash(lose_unsynced=power_loss_step % 3 > 0)
    steps_left = -1
    disk.faults.calls = None

    # The daemon uses the volume after the next start, so no power failure may undo the move.
    _start(disk)
    disk.crash(lose_unsynced=True)
    if _files_in(disk, "/volume/kbroker") != FILES or disk.exists(SOURCE):
        raise Violation(f"MoveLosesNothing: after step {power_loss_step}: {disk.contents()}")
    return has_lost_power


SCENARIOS: Final = {"volume-move": move}
