"""What an operator does after a server has stopped for an I/O error."""

from duolog_cluster.sim.disk import DiskFaults, SimDisk


def remove_failed_sync_file(disk: SimDisk, directory: str) -> None:
    """Delete the file that keeps a broker or zkserver from starting, if it exists."""
    path = f"{directory}/sync-failed"
    if not disk.exists(path):
        return

    faults, crash_points = disk.faults, disk.crash_points
    disk.faults, disk.crash_points = DiskFaults(), None
    disk.unlink(path)
    disk.sync_dir(directory)
    disk.faults, disk.crash_points = faults, crash_points
