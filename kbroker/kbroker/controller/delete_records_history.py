"""Applies DeleteRecords also to records that a broker has moved out of a log and kept.

A broker that repairs a log can move records into a separate directory instead of deleting them.
Such a directory is called a *set-aside copy*, and any broker can have one. The partition's log
start offset cannot tell that broker which records a user has deleted: retention raises that offset
too, and the broker may no longer have a replica of the partition.

The leader therefore stores each DeleteRecords request in the partition's znode, in the background.
Each broker reads that znode for each of its copies, and deletes the same records there.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from duolog.zk import ZkClient
from duolog_protocol.errors import Error, NoNodeError
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ..metadata import znodes
from ..metadata.metadata_image import MetadataImage
from ..storage.manager.log_manager import LogManager
from ..storage.repair.set_aside import Copy
from ..storage.repair.set_aside_rules import Position
from .znode_reader import in_parallel


class DeleteRecordsHistory:
    """Writes the requests that this broker has served, and applies those of all brokers."""

    def __init__(
        self, zk: ZkClient, logs: LogManager, image: Callable[[], MetadataImage], log: Logger
    ) -> None:
        self._zk = zk
        self._logs = logs
        self._image = image
        self._log = log
        self._unwritten: dict[TopicPartition, tuple[str, Position]] = {}
        """With the topic id."""
        self._applied: dict[str, Position] = {}
        """By the name of a copy."""
        self._is_due = asyncio.Event()

    def on_deleted(self, key: TopicPartition, topic_id: str, before: Position) -> None:
        """Record that a user has deleted all records before a position."""
        self._unwritten[key] = topic_id, before
        self._is_due.set()

    def check(self) -> None:
        """Have `run` repeat its work, if there can be any."""
        if self._unwritten or self._logs.set_aside.copies:
            self._is_due.set()

    async def run(self) -> None:
        """Work until the call is cancelled. After an error, the next `check` repeats the work."""
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            copies = self._logs.set_aside.copies
            self._applied = {name: each for name, each in self._applied.items() if name in copies}
            with suppress(Error):
                await in_parallel(list(self._unwritten), self._write)
                await in_parallel(list(copies.values()), self._apply)

    async def _write(self, key: TopicPartition) -> None:
        topic_id, before = written = self._unwritten[key]
        with suppress(NoNodeError):  # the topic is deleted
            path = znodes.partition_path(*key)
            data, stat = await self._zk.get(path)
            if before > (_position_in(data, key, topic_id) or (-1, -1)):
                data = znodes.encode_deleted_records(topic_id, key.partition, *before)
                await self._zk.set(path, data, stat.version)
        if self._unwritten[key] is written:
            del self._unwritten[key]

    async def _apply(self, copy: Copy) -> None:
        topic = self._image().topic_with_id(copy.topic_id, copy.topic)
        if topic is None:
            return
        key = TopicPartition(topic.name, copy.partition)
        try:
            data, _ = await self._zk.get(znodes.partition_path(*key))
        except NoNodeError:
            return
        before = _position_in(data, key, topic.topic_id)
        if before is None or before == self._applied.get(copy.name):
            return
        try:
            delete = partial(self._logs.set_aside.delete_before, copy.name, before)
            if await run_on_disk(self._logs.workers.upkeep, delete):
                self._log.info("set_aside_shortened", directory=copy.name, offset=before.offset)
        except OSError as error:
            self._logs.failures.on_background_error("set_aside_not_shortened", error)
        else:
            self._applied[copy.name] = before


def _position_in(data: bytes | None, key: TopicPartition, topic_id: str) -> Position | None:
    with suppress(znodes.CorruptZnodeError):
        if found := znodes.decode_deleted_records(key.topic, topic_id, key.partition, data):
            return Position(*found)
    return None
