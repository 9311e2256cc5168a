"""Keeps the copy of the cluster metadata in the broker's directory current, beside the requests."""

import asyncio
from typing import Final

from duolog_runtime.disk.executor import run_on_disk

from ..metadata.inventory import CopiedTopic, MetadataCopy
from ..metadata.metadata_image import MetadataImage
from ..storage.manager.log_manager import LogManager
from ..storage.manager.metadata_file import write_metadata_copy
from .broker_settings import BrokerSettings

_DELAY_SECONDS: Final = 0.2
"""Time for which a write waits, so that one write follows many changes."""
_RETRY_SECONDS: Final = 5.0


class MetadataKeeper:
    """Writes the copy after each change of its content."""

    def __init__(self, logs: LogManager, settings: BrokerSettings) -> None:
        self._logs = logs
        self._settings = settings
        self._is_due = asyncio.Event()
        self._newest: tuple[MetadataImage, tuple[int, int]] | None = None
        self._written: MetadataCopy | None = None
        """The content of the file, without its version."""

    def on_image(self, image: MetadataImage, version: tuple[int, int]) -> None:
        """Have `run` store an image. `version`: see `MetadataCopy`."""
        self._newest = image, version
        self._is_due.set()

    async def run(self) -> None:
        """Write the copy whenever it is due, until cancelled."""
        while True:
            await self._is_due.wait()
            await asyncio.sleep(_DELAY_SECONDS)
            self._is_due.clear()
            if not await self.write():
                self._is_due.set()
                await asyncio.sleep(_RETRY_SECONDS)

    async def write(self) -> bool:
        """Store the newest image. Returns false after an error of the disk."""
        if self._newest is None:
            return True
        (image, version), logs = self._newest, self._logs
        shared, own = self._settings.dynamic_default, self._settings.dynamic

        def store() -> None:
            copy = MetadataCopy(
                image.cluster_id,
                version=(0, 0),
                features=image.features.by_name(),
                shared_settings=shared,
                own_settings=own,
                group_settings=dict(image.group_configs),
                topics=[CopiedTopic.of(each) for each in image.topics.values()],
            )
            if copy != self._written:
                with logs.failures.recording_failed_syncs():
                    write_metadata_copy(logs.files, logs.directory, copy._replace(version=version))
                self._written = copy

        try:
            await run_on_disk(logs.workers.upkeep, store)
        except OSError as error:
            logs.failures.on_background_error("metadata_not_copied", error)
            return False
        return True
