"""Follows `__consumer_offsets` during faults, to see each commit before compaction removes it.

Look-ups could not replace this. The next commit hides a lost one, and as in Kafka, an isolated
coordinator answers with old offsets until its session expires.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from duolog import Consumer, ConsumerRecord, TopicPartition
from kbroker.groups.pure.offsets_topic_records import OffsetKey, decode_key, decode_offset_value
from tests.checkers.broker_history import Commit
from tests.harness.waits import wait
from tests.sim.violation import Violation

from .broker_clients import read_to_end
from .cluster_clients import PAUSE_S, started_reader

OFFSETS: Final = "__consumer_offsets"


class CommitLog:
    """The records that the topic has had."""

    def __init__(self, partitions_count: int) -> None:
        self._partitions = [TopicPartition(OFFSETS, each) for each in range(partitions_count)]
        self._records: dict[tuple[int, int], tuple[bytes, bytes]] = {}
        """Key and value, by partition and offset."""
        self.unseen_count = 0
        """Number of acknowledged commits that compaction removed before they were read."""

    async def follow(self, settings: dict[str, str]) -> None:
        """Read until cancelled. The consumer raises an error if records below it are truncated."""
        async with started_reader(settings, auto_offset_reset="none") as consumer:
            consumer.assign(self._partitions)
            for each in self._partitions:
                consumer.seek(each, 0)
            while True:
                for records in (await consumer.getmany(timeout_ms=200)).values():
                    self.add(records)
                await wait(PAUSE_S)

    async def read_rest(self, consumer: Consumer) -> None:
        """Read the topic again. It must still have the last record of each key."""
        kept = set()
        for partition in self._partitions:
            records = await read_to_end(consumer, partition, 0)
            self.add(records)
            kept |= {(each.partition, each.offset) for each in records}
        last_places = {key: place for place, (key, _) in sorted(self._records.items())}
        if gone := set(last_places.values()) - kept:
            raise Violation(f"{OFFSETS} has lost the last record of a key, at {min(gone)}")

    def add(self, records: Iterable[ConsumerRecord]) -> None:
        for each in records:
            place, content = (each.partition, each.offset), (each.key, each.value)
            if self._records.setdefault(place, content) != content:
                raise Violation(f"{OFFSETS} has had two different records at {place}")

    def _commits(self) -> Iterator[tuple[Commit, bool]]:
        """Yield each commit, and whether offsets are missing between it and the one before."""
        floors, gaps, earlier_gaps = defaultdict(int), defaultdict(int), defaultdict(int)
        for (partition, offset), (encoded_key, value) in sorted(self._records.items()):
            if offset and (partition, offset - 1) not in self._records:
                gaps[partition] += 1
            if isinstance(key := decode_key(encoded_key), OffsetKey):
                committed = decode_offset_value(value).offset
                commit = Commit(
                    key.group_id, f"{key.topic}-{key.partition}", committed, floors[key]
                )
                yield commit, gaps[partition] > earlier_gaps[key]
                floors[key], earlier_gaps[key] = committed, gaps[partition]

    def commits(self) -> list[Commit]:
        """Return the commits; each is the floor of the next one of its group and partition."""
        return [commit for commit, _ in self._commits()]

    def lacks(self, acknowledged: Iterable[Commit]) -> list[Commit]:
        """Return the commits that the topic never had, not even in a gap before a later one."""
        stored = {each[:3] for each in self.commits()}
        in_gaps = set()
        for each, follows_gap in self._commits():
            if follows_gap:
                in_gaps |= {(each.group, each.partition, x) for x in range(each.floor, each.offset)}
        unseen = [each for each in acknowledged if each[:3] not in stored]
        self.unseen_count += len(unseen)
        return [each for each in unseen if each[:3] not in in_gaps]
