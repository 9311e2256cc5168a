"""The lane of Produce, for requests outside transactions that expect a response.

    request  = head | [topic | [partition | records]]
    response = [topic | [partition | error | base offset | append time | log start | no errors]]
               | throttle time

It appends as `DataApis.on_produce` does. If all batches are acknowledged at once, it answers
without a request in flight.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.batches.batch_headers import CODEC_AT, CODEC_MASK, HEADER_BYTES
from duolog_protocol.broker.broker_messages import ProducePartition, ProduceRequest
from duolog_protocol.kafka.conversions import FIRST_PRODUCE_WITH_ZSTD

from ..network.lanes import UnusualError, new_tuple
from ..replication.delayed import DelayedProduce
from .lane import NO_THROTTLE, Lane, LaneParts, PreparedResponse, Reader, Topic, pack_int32

if TYPE_CHECKING:
    from duolog_protocol.codec import Piece
    from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec

    from ..network.client import Client
    from ..replication.replica import Appended

VERSIONS: Final = range(FIRST_PRODUCE_WITH_ZSTD, 14)
"""The versions whose layout this module knows. A test compares the last one with the API's."""
_FIRST_WITH_RECORD_ERRORS: Final = 8
_ACKS_AND_TIMEOUT_BYTES: Final = 6
_pack_result: Final = Struct(">ihqqq").pack


def skip_produce_head(reader: Reader, call: KafkaCall) -> None:
    """Skip transactional id, acks and timeout. Raises UnusualError if there is no lane for them."""
    plan, _, _, _ = call.header
    if plan.version not in VERSIONS or call.message.transactional_id is not None:
        raise UnusualError
    reader.string()
    reader.take(_ACKS_AND_TIMEOUT_BYTES)


class _Batch:
    """One partition of a request."""

    def __init__(self, topic: Topic, number: int, records: Piece, topic_count: int) -> None:
        self.topic = topic
        self.number = number
        self.key: Any = (topic.name, number)
        self.records = records
        self.topic_count = topic_count
        """Number of partitions of the topic if this is the first of them, else 0."""

    def as_partition(self, records: Piece) -> ProducePartition:
        """Return the partition as a request has it."""
        found: ProducePartition = new_tuple(
            ProducePartition, (self.topic.name, self.number, records)
        )
        return found


class ProduceLane(Lane):
    """See `Lane`."""

    def __init__(self, codec: KafkaCodec, call: KafkaCall, head: bytes, parts: LaneParts) -> None:
        super().__init__(codec, call, head)
        self._replicas = parts.replicas
        self._waits = parts.waits
        self._walk_now = parts.walk_now
        self._acks: int = call.message.acks
        self._timeout_ms: int = call.message.timeout_ms
        form = self.form
        has_errors = self.version >= _FIRST_WITH_RECORD_ERRORS
        no_errors = form.length(0) + form.null_string if has_errors else b""
        self._partition_end = no_errors + form.no_tags
        self._response_end = form.no_tags + NO_THROTTLE + form.no_tags
        """The end of the last topic, and of the response."""

    def serve(self, client: Client, reader: Reader, correlation_id: bytes) -> None:
        """See `Lane`."""
        topics_count = reader.count()
        batches = self._read(reader, topics_count)
        replicas, acks, form = self._replicas, self._acks, self.form
        results: list[Appended] = []
        is_acknowledged = not client.in_flight
        success = correlation_id + form.no_tags + form.length(topics_count)
        for each in batches:
            result = replicas.append_to(each.key, each.records, acks, None)
            if is_acknowledged:
                code = result.error_code or replicas.acknowledgement(each.key, result, acks)
                is_acknowledged = code == 0
            if each.topic_count:
                previous_end = form.no_tags if results else b""
                success += previous_end + each.topic.encoded + form.length(each.topic_count)
            time_ms, start = result.log_append_time_ms, result.log_start_offset
            fields: bytes = _pack_result(each.number, 0, result.base_offset, time_ms, start)
            success += fields + self._partition_end
            results.append(result)
        success = pack_int32(len(success) + len(self._response_end)) + success + self._response_end
        if is_acknowledged:
            client.answer_produce(success)
        else:
            encoder = PreparedResponse(self.codec, success)
            self._wait(client, encoder, correlation_id, batches, results)

    def _read(self, reader: Reader, topics_count: int) -> list[_Batch]:
        batches: list[_Batch] = []
        is_compressed = False
        self.begin_list()
        for _ in range(topics_count):
            topic, count = self.read_topic(reader), reader.count()
            for at in range(count):
                number = reader.int32()
                records = reader.take(reader.length())
                reader.no_tags()
                if len(records) < HEADER_BYTES:
                    raise UnusualError
                is_compressed = is_compressed or records[CODEC_AT] & CODEC_MASK != 0
                batches.append(_Batch(topic, number, records, 0 if at else count))
            if not count or (count > 1 and len({x.number for x in batches[-count:]}) < count):
                raise UnusualError
            reader.no_tags()
        reader.finish()
        if not batches:
            raise UnusualError
        if is_compressed:
            self._walk(batches)
        return batches

    def _walk(self, batches: list[_Batch]) -> None:
        """Let the validator decompress and check the records, within its limit for one turn."""
        walked = self._walk_now([each.as_partition(each.records) for each in batches])
        if walked is None:
            raise UnusualError
        for at, each in enumerate(batches):
            each.records = walked[at].records

    def _wait(
        self,
        client: Client,
        encoder: PreparedResponse,
        correlation_id: bytes,
        batches: list[_Batch],
        results: list[Appended],
    ) -> None:
        # A waiting request must not keep a second copy of its records.
        partitions = tuple([each.as_partition(b"") for each in batches])
        message = new_tuple(ProduceRequest, (None, self._acks, self._timeout_ms, partitions, False))
        request = client.begin(encoder, self.call_of(message, correlation_id))
        operation = DelayedProduce(partitions, results, self._acks, self._replicas, request.answer)
        self._waits.for_appends(request, operation, self._timeout_ms)
