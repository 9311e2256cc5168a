"""Keeps, in zkserver, an offset above all those that the only replica of a partition has used.

A sole replica refuses records above this *ceiling*, and continues there if it may have lost its
end. So a consumer's position never refers to another record than before. A partition starts with
the ceiling `CEILING_STEP`, which needs no znode, and gets a higher one half a step in advance.
Nobody keeps positions in the internal topics, so they have none.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import BadVersionError, ConfigError, Error, NodeExistsError, NoNodeError
from duolog_protocol.remedies import ManualPage
from duolog_protocol.types import TopicPartition
from duolog_runtime.logs import Logger

from ..controller.registration.directory_generations import GenerationTracker
from ..controller.znode_reader import in_parallel
from ..metadata import ceiling_znodes as layout
from ..metadata import znodes
from ..metadata.ceiling_znodes import Ceiling, Return, ReturnedLog, ceiling_for
from ..metadata.metadata_image import MetadataImage, TopicImage
from ..metadata.topic_rules.topic_config import Durability, TopicConfig
from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..replication.replica_table import ReplicaTable, config_of
from ..storage.manager.log_manager import LogManager
from ..storage.repair.lost_offsets import UnknownEnds

CEILING_CHECK_MS: Final = 2_000
_REPLACED: Final = (
    "its directory {} was empty or an older copy, and no other replica exists. If its volume is "
    "not mounted, stop the producers, because mounting it hides the records written since this "
    f"start; see {ManualPage('operate/recovery.md#a-broker-started-without-its-volume')}"
)
Ceilings = dict[int, Ceiling]


class OffsetCeilings:
    """Reads and raises the ceilings of this broker's replicas."""

    def __init__(
        self,
        zk: ZkClient,
        logs: LogManager,
        table: ReplicaTable,
        generations: GenerationTracker,
        log: Logger,
    ) -> None:
        self._zk = zk
        self._logs = logs
        self._table = table
        self._generations = generations
        self._log = log
        self._is_loaded = False
        self._is_due = asyncio.Event()

    async def prepare(self, image: MetadataImage, defaults: TopicConfig) -> None:
        """Before logs open, read their ceilings, and note where those with a loss continue.

        Raises Error, and can then be repeated.
        """
        lost_offsets = self._logs.lost_offsets
        doubts = lost_offsets.doubts
        if self._is_loaded and not doubts:
            return

        async def prepare_topic(topic: TopicImage) -> None:
            if UnknownEnds.ALL in doubts:
                await self._note_deleted_records(topic)
            sole = (self._table.broker_id,)
            numbers = [n for n, state in topic.partitions.items() if tuple(state.replicas) == sole]
            if UnknownEnds.ALL in doubts:
                reason = _REPLACED.format(self._logs.directory)
                self._table.shortened |= {(topic.name, number): reason for number in numbers}

            if not numbers or topic.name in INTERNAL_TOPICS:
                return
            if UnknownEnds.ALL in doubts or (doubts and not _is_synced(topic, defaults)):
                await self._skip_to_ceilings(topic, numbers)
            else:
                await self._update(topic, lambda ceilings: ceilings)

        await in_parallel(list(image.topics.values()), prepare_topic)
        if doubts:
            lost_offsets.clear_doubts()
            await self._generations.on_disk(self._logs.save_lost_offsets)
        self._is_loaded = True

    async def _note_deleted_records(self, topic: TopicImage) -> None:
        """Keep each replica from using the offsets that DeleteRecords has removed."""

        async def note(number: int) -> None:
            with suppress(NoNodeError, znodes.CorruptZnodeError):
                data, _ = await self._zk.get(znodes.partition_path(topic.name, number))
                if last := znodes.decode_deleted_records(topic.name, topic.topic_id, number, data):
                    self._logs.lost_offsets.note(topic.topic_id, number, last[1])

        own_id = self._table.broker_id
        await in_parallel([n for n, x in topic.partitions.items() if own_id in x.replicas], note)

    async def _skip_to_ceilings(self, topic: TopicImage, numbers: list[int]) -> None:
        def read_logs() -> dict[int, range]:
            keys = [TopicPartition(topic.name, number) for number in numbers]
            return {key.partition: self._logs.stored_offsets(key, topic.topic_id) for key in keys}

        stored = await self._generations.on_disk(read_logs)

        # If the partition has continued above a log that still has records, groups may have
        # passed them unread. The coordinators learn of that before the log serves anybody.
        before = await self._update(topic, lambda ceilings: ceilings)
        returned = {}
        for number, offsets in stored.items():
            later = [at for at in before.get(number, Ceiling()).resumed if at > offsets.stop]
            if offsets and later:
                returned[number] = ReturnedLog(offsets.stop, min(later))
        if returned:
            await self._announce(topic, returned)

        def after_loss(ceilings: Ceilings) -> Ceilings:
            # A log of an earlier release can already be above the default ceiling.
            old = {n: ceilings.get(n, Ceiling()) for n in numbers}
            old |= {n: x.above(stored[n].stop) for n, x in old.items() if stored[n].stop > x.offset}
            return ceilings | {number: ceiling.after_loss() for number, ceiling in old.items()}

        after = await self._update(topic, after_loss)
        for number in after.keys() & stored.keys():
            resumed = after[number].resumed[-1]
            self._logs.lost_offsets.note_former_ceiling(topic.topic_id, number, resumed)

    async def _announce(self, topic: TopicImage, logs: Mapping[int, ReturnedLog]) -> None:
        """Have every coordinator look for groups that have skipped these logs."""
        path = layout.return_path(topic.topic_id)
        returned = Return(topic.name, logs, frozenset(), {})
        while True:
            with suppress(NodeExistsError):
                await self._zk.create(path, layout.encode_return(returned), makepath=True)
                return

            # Another broker, or an earlier start of this one, has announced logs of this topic.
            with suppress(NoNodeError, BadVersionError):
                data, stat = await self._zk.get(path)
                merged = returned
                with suppress(znodes.CorruptZnodeError):
                    old = layout.decode_return(topic.topic_id, data)
                    merged = old._replace(logs={**old.logs, **logs}, checked=frozenset())
                await self._zk.set(path, layout.encode_return(merged), stat.version)
                return

    def check(self) -> None:
        """Have `run` look for logs that are approaching their ceilings."""
        self._is_due.set()

    async def on_round(self) -> None:
        """Call `check`, because a log that was just opened may already be at its ceiling."""
        self.check()

    async def run(self) -> None:
        """Raise ceilings until cancelled. After an error, the next `check` repeats the work."""
        while True:
            await self._is_due.wait()
            self._is_due.clear()

            # Followers take part, because a reassignment can make one of them the sole replica.
            ends: dict[tuple[str, str], dict[int, int]] = {}
            for (name, number), replica in self._table.replicas.items():
                if ceiling_for(end_offset := replica.log.log_end_offset) > replica.ceiling:
                    ends.setdefault((name, replica.topic_id), {})[number] = end_offset

            for (name, topic_id), of_topic in ends.items():
                topic = self._table.image.topics.get(name)
                if topic is not None and topic.topic_id == topic_id:
                    with suppress(Error):
                        await self._update(topic, partial(_raised, of_topic))

    async def _update(self, topic: TopicImage, change: Callable[[Ceilings], Ceilings]) -> Ceilings:
        """Change a topic's ceilings in zkserver, and apply them. A deleted topic has none."""
        path = layout.ceilings_path(topic.name)
        while True:
            old, version = await self._read(topic)
            new = change(old)
            data = layout.encode_ceilings(topic.topic_id, new)
            try:
                if new != old and version is None:
                    await self._zk.create(path, data)
                elif new != old and version is not None:
                    await self._zk.set(path, data, version)
                break
            except NodeExistsError, BadVersionError:
                continue  # the broker of another partition was faster
            except NoNodeError:
                return {}

        for number, ceiling in new.items():
            self._logs.lost_offsets.ceilings[topic.topic_id, number] = ceiling.offset
            replica = self._table.replicas.get((topic.name, number))
            if replica is not None and replica.topic_id == topic.topic_id:
                replica.ceiling = max(replica.ceiling, ceiling.offset)
        return new

    async def _read(self, topic: TopicImage) -> tuple[Ceilings, int | None]:
        """Return a topic's ceilings, and the version of their znode if that exists."""
        try:
            data, stat = await self._zk.get(layout.ceilings_path(topic.name))
        except NoNodeError:
            return {}, None
        try:
            return layout.decode_ceilings(topic.name, topic.topic_id, data), stat.version
        except znodes.CorruptZnodeError as error:
            self._log.warning("znode_passed_over", path=error.path, problem=error.problem)
            return {}, stat.version


def _raised(ends: Mapping[int, int], ceilings: Ceilings) -> Ceilings:
    return ceilings | {n: ceilings.get(n, Ceiling()).above(end) for n, end in ends.items()}


def _is_synced(topic: TopicImage, defaults: TopicConfig) -> bool:
    """Return whether consumers see only the records of this topic that are on disk."""
    try:
        return config_of(topic, defaults).durability is Durability.FSYNC
    except ConfigError:
        return False
