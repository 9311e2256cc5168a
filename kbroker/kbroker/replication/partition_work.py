"""Does disk work for many partitions, and stops when disk space or file descriptors run out."""

from collections.abc import Callable
from typing import Final

from duolog_protocol.errors import (
    DiskFullError,
    LogOfflineError,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.executor import DiskExecutor, run_on_disk
from duolog_runtime.logs import Logger

from ..storage.log_types import NO_ROOM
from ..storage.manager.failures import Failures

SLICE_PARTITIONS: Final = 100
"""Number of partitions that are opened, changed or deleted before client requests get a turn."""


def slices(keys: list[TopicPartition]) -> list[list[TopicPartition]]:
    """Split partitions into small groups, so that client requests can run between the groups."""
    return [
        keys[start : start + SLICE_PARTITIONS] for start in range(0, len(keys), SLICE_PARTITIONS)
    ]


class PartitionWork:
    """Runs blocking file operations for a list of partitions in the disk thread."""

    def __init__(self, disk: DiskExecutor, failures: Failures, log: Logger) -> None:
        self._disk = disk
        self._failures = failures
        self._log = log

    async def while_room(
        self, keys: list[TopicPartition], work: Callable[[TopicPartition], None]
    ) -> bool:
        """Do blocking work for each partition in the disk thread.

        Returns false, after the first failure, if there is no disk space or no file descriptor.
        """

        def work_for_all() -> tuple[TopicPartition, Exception] | None:
            for key in keys:
                try:
                    with self._failures.recording_failed_syncs():
                        work(key)
                except (DiskFullError, OSError) as error:
                    if isinstance(error, OSError) and error.errno not in NO_ROOM:
                        raise LogOfflineError(f"{key.topic}-{key.partition}: {error}") from error
                    return key, error
            return None

        failed = await run_on_disk(self._disk, work_for_all) if keys else None
        if failed is not None:
            key, error = failed
            self._log.warning("partition_not_opened", partition=key, error=str(error))
        return failed is None
