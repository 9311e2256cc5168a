"""Reads the registry's state from the topic `_schemas`, and appends changes by compare-and-set.

Several registry processes can share the topic without electing a leader. They all write with the
same idempotent producer id (KIP-98), and take the next sequence number from the last batch that
they have read. If two of them compute a change from the same state, their batches have the same
sequence number, so the broker stores only the first. The process whose batch was not stored then
reads the stored one, and computes its change again from the new state.
"""

import asyncio
import contextlib
import json
import logging
from collections.abc import Awaitable, Callable
from typing import Final
from weakref import WeakSet

from duolog import NewTopic, TopicPartition
from duolog.admin.batches import MAX_BATCH_BYTES, TIMEOUT_MS, Brokers
from duolog.reading.ranges import find_ends
from duolog.values import OffsetSpec
from duolog_protocol import errors
from duolog_protocol.batches.batch_headers import iter_headers, read_header
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.broker.broker_messages import METADATA, MetadataRequest
from duolog_protocol.broker.offset_gaps import CEILING_STEP, is_gap
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import RealClock

from .errors import Code, RegistryError
from .schemas import Json
from .state import Record, State, identity_of

TOPIC: Final = "_schemas"
_PARTITION: Final = TopicPartition(TOPIC, 0)
_FIRST_PRODUCER_ID: Final = 1 << 62
"""Brokers assign ids from 0 upwards, and never reach this one."""
_WRITE_SECONDS: Final = 30
_REPLICAS: Final = 3
_SETTINGS: Final = {
    "cleanup.policy": "compact",
    # Whatever the brokers' defaults are, a lost record would free an id that clients use.
    "unclean.leader.election.enable": "false",
    # A registry reads only during requests, so an idle one must still find the tombstones.
    "delete.retention.ms": str(365 * 86_400_000),
}


class Store:
    """The replayed topic. Each call uses the connections, and thus the rights, of its caller."""

    def __init__(self, compatibility: str = "BACKWARD") -> None:
        self.readers: WeakSet[Brokers] = WeakSet()
        """The users whom the brokers have allowed to read the topic."""
        self._compatibility = compatibility
        self._writing = asyncio.Lock()
        self._reset("")

    def _reset(self, topic_id: str) -> None:
        self.state = State(self._compatibility)
        self._topic_id = topic_id
        self._offset = 0
        self._producer_id, self._sequence = _FIRST_PRODUCER_ID, 0
        self._is_prepared = False
        self._spellings: dict[tuple[str, str, str], set[bytes]] = {}
        """The stored keys of each identity. Each needs a tombstone: compaction compares bytes."""
        self._awaited: dict[int, int | None] = {}
        """Offset of the write in progress -> CRC of the batch that was read there."""

    async def read(self, brokers: Brokers, timeout_ms: int = TIMEOUT_MS) -> State:
        """Replay all that was acknowledged before this call. Raises Error."""
        cluster, unknown = brokers.cluster, KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        response = await cluster.fetch_metadata((TOPIC,), timeout_ms=timeout_ms)
        (topic,) = response.topics
        if topic.error_code == unknown:  # other brokers learn of a new topic later
            request = MetadataRequest((TOPIC,), False, False)
            response = await cluster.call_controller(METADATA, request, timeout_ms=timeout_ms)
            (topic,) = response.topics
        if topic.error_code == unknown:
            return State(self._compatibility)
        if not topic.error_code and topic.topic_id != self._topic_id:
            self._reset(topic.topic_id)
        if len(response.partitions) > 1:
            await _check_other_partitions(brokers, len(response.partitions), timeout_ms)
        known_end = self._offset
        end = (await find_ends(cluster, [_PARTITION], timeout_ms))[_PARTITION]
        if end < known_end:
            logging.warning("%s has lost the offsets from %d; reading it again", TOPIC, end)
            self._reset(self._topic_id)
        while True:
            state, wanted = self.state, {_PARTITION: self._offset}
            try:
                (found,) = (await brokers.fetch(wanted, timeout_ms=timeout_ms)).values()
            except errors.OffsetOutOfRangeError:
                await _check_start(brokers, wanted[_PARTITION], timeout_ms)
                raise
            if state is self.state:
                self._replay(bytes(found.records))
                if self._offset >= end or not found.records:
                    self.readers.add(brokers)
                    return state

    def forget_reader(self, brokers: Brokers) -> None:
        """Make a user read the topic again before they get the state in memory."""
        self.readers.discard(brokers)

    def _replay(self, data: bytes) -> None:
        for position, header in iter_headers(data):
            if header.next_offset <= self._offset:
                continue  # a concurrent call has replayed it
            if is_gap(header) and header.base_offset < self._offset:
                self._reset(self._topic_id)  # the state has records that the topic has lost
                return
            records = (
                []
                if header.is_control
                else decode_records(data, position, max_bytes=MAX_BATCH_BYTES)
            )
            for each in records:
                try:
                    key = json.loads(each.key)
                    self.state.replay(key, json.loads(each.value or "null"))
                    if each.value:
                        self._spellings.setdefault(identity_of(key), set()).add(each.key)
                except (LookupError, TypeError, ValueError, RecursionError) as error:
                    logging.warning("skipped offset %d of %s: %r", each.offset, TOPIC, error)
            if is_gap(header):
                logging.warning("%s may have lost schemas, so new ones get higher ids", TOPIC)
                self.state.skip_lost_ids(header.next_offset // CEILING_STEP)
            if header.base_offset in self._awaited:
                self._awaited[header.base_offset] = header.crc
            self._offset = header.next_offset
            if header.producer_id >= _FIRST_PRODUCER_ID:
                self._producer_id, self._sequence = header.producer_id, header.last_sequence + 1
            else:  # copied from another cluster
                self._producer_id, self._sequence = _FIRST_PRODUCER_ID + self._offset, 0

    async def write[T](
        self, brokers: Brokers, decide: Callable[[State], Awaitable[tuple[list[Record], T]]]
    ) -> T:
        """Call `decide` until its records directly follow the state that it saw. Raises Error."""
        try:
            async with asyncio.timeout(_WRITE_SECONDS), self._writing:
                state = await self.read(brokers)
                while True:
                    offset = self._offset
                    records, result = await decide(state)
                    if not records:
                        return result
                    if state is not self.state or not self._is_prepared:
                        await self._prepare(brokers, exists=state is self.state)
                    elif offset == self._offset and await self._append(brokers, records):
                        return result
                    state = self.state
        except TimeoutError:
            text = f"The change was not confirmed within {_WRITE_SECONDS} s; send it again"
            raise RegistryError(Code.TIMEOUT, text) from None

    async def _append(self, brokers: Brokers, records: list[Record]) -> bool:
        builder, offset = BatchBuilder(), self._offset
        for key, value in records:
            data = None if value is None else _encoded(value)
            others = self._spellings.get(identity_of(key), ()) if value is None else ()
            for spelling in sorted({_encoded(key), *others}):
                builder.append(RealClock().wall_ms(), spelling, data)
        batch = builder.build(
            producer_id=self._producer_id, producer_epoch=0, base_sequence=self._sequence
        )
        self._awaited = {offset: None}
        while self._offset == offset:
            try:
                await brokers.append(_PARTITION, batch)
            except errors.OutOfOrderSequenceNumberError, errors.DuplicateSequenceNumberError:
                await asyncio.sleep(0.002)  # the other registry's batch may not be committed yet
            except errors.MessageTooLargeError as error:
                text = f"The record exceeds max.message.bytes of the topic {TOPIC}"
                raise RegistryError(Code.TOO_LARGE, text) from error
            # The broker also acknowledges a batch that it has dropped as a duplicate.
            await self.read(brokers)
        return self._awaited.get(offset) == read_header(batch).crc

    async def _prepare(self, brokers: Brokers, *, exists: bool) -> None:
        """Create the topic, or check that it keeps its records."""
        if not exists:
            with contextlib.suppress(errors.TopicAlreadyExistsError):
                await _create_topic(brokers)
            await brokers.cluster.topic(TOPIC, TIMEOUT_MS)
        await self.read(brokers)
        policy = (await brokers.describe_configs(TOPIC))[TOPIC]["cleanup.policy"].value
        if policy != "compact":
            raise RegistryError(
                Code.STORE_FAILED,
                f"The topic {TOPIC} has cleanup.policy={policy} and would lose schemas; "
                "set cleanup.policy=compact",
            )
        self._is_prepared = True


async def _create_topic(brokers: Brokers) -> None:
    """Create the topic with three replicas, or with one on each broker of a smaller cluster."""
    running_count = len((await brokers.describe_cluster()).brokers)
    settings = dict(_SETTINGS)
    if brokers.cluster.connections.is_apache:
        # Apache Kafka does not sync, so an acknowledged record needs a second copy.
        settings["min.insync.replicas"] = str(min(2, running_count))
    else:
        settings["durability"] = "fsync"
    # A stopped broker is not listed, but it can get a replica.
    for factor in range(_REPLICAS, 0, -1):
        try:
            await brokers.create_topics(NewTopic(TOPIC, 1, factor, topic_configs=settings))
        except errors.InvalidReplicationFactorError:
            if factor <= max(running_count, 1):
                raise
        else:
            return


async def _check_start(brokers: Brokers, offset: int, timeout_ms: int) -> None:
    """Refuse a topic that has deleted unread records: their ids may be in use."""
    earliest = {_PARTITION: OffsetSpec.EARLIEST}
    start = (await brokers.list_offsets(earliest, timeout=timeout_ms / 1000))[_PARTITION].offset
    if start > offset:
        raise RegistryError(
            Code.STORE_FAILED,
            f"The topic {TOPIC} has deleted its records below offset {start}, probably because of "
            "cleanup.policy=delete, so schemas are lost. Save its remaining records, delete the "
            "topic, and register the schemas with their old ids in the mode IMPORT; otherwise new "
            "schemas get the ids of lost ones",
        )


async def _check_other_partitions(brokers: Brokers, count: int, timeout_ms: int) -> None:
    """Refuse a copy that has spread the records: their order and their ids would be unknown."""
    others = {TopicPartition(TOPIC, each): OffsetSpec.LATEST for each in range(1, count)}
    ends = await brokers.list_offsets(others, timeout=timeout_ms / 1000)
    if any(each.offset > 0 for each in ends.values()):
        raise RegistryError(
            Code.STORE_FAILED,
            f"The topic {TOPIC} has records outside partition 0; "
            "create it with one partition and copy the schemas again",
        )


def _encoded(value: Json) -> bytes:
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text.encode(errors="backslashreplace")
