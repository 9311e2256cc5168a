"""The full disk of an ensemble's member."""

from duolog_cluster.sim.call_faults import CallFault, FaultKind
from duolog_cluster.sim.disk import SimDisk


def fill_for_a_while(disk: SimDisk, after: int, count: int) -> None:
    """Fail `count` writes, from the `after`th next one on. Half of the time, renames count too."""
    if after % 2:
        disk.faults.calls = CallFault(FaultKind.FULL, after, count)
    else:
        disk.faults.full_at_write = disk.write_count + after
        disk.faults.full_for_writes = count
