"""The fast path of OffsetCommit in Kafka's protocol: decodes requests and encodes responses.

It encodes only responses that report no error. The module `partition_sets` keeps the decoded
requests.

The two messages have the fields below. Brackets enclose the fields of each element of an array.
"Head" stands for the leading fields that stay the same in each request, such as the group id.

    request  = head | [topic | [partition | offset | leader epoch | metadata]]
    response = throttle time | [topic | [partition | error]]

A consumer commits the same set of partitions repeatedly, so each set is decoded only once. From
later requests for that set, this module reads only the offsets and their leader epochs.
"""

from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from ...groups.pure.commits import POSITION
from ...network.fast_paths import FallBack
from .kafka_wire import NO_ERROR, NO_THROTTLE, KafkaPath, Reader, pack_int32, plan_of
from .partition_sets import MAX_PARTITIONS, PartitionSet, PartitionSets

if TYPE_CHECKING:
    from duolog_protocol.codec import Piece
    from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec

    from ...metadata.metadata_image import MetadataImage
    from ...network.client_requests import OpenRequests

VERSIONS: Final = range(2, 11)
"""The versions whose layout this module knows. A test compares the last one with the API's."""
_FIRST_WITH_THROTTLE: Final = 3
_FIRST_WITHOUT_RETENTION: Final = 5
_FIRST_WITH_EPOCHS: Final = 6
_FIRST_WITH_INSTANCE: Final = 7
_GENERATION_BYTES: Final = 4
_RETENTION_BYTES: Final = 8
_OFFSET_BYTES: Final = 8
_NO_EPOCH: Final = b"\xff\xff\xff\xff"


def skip_commit_head(reader: Reader, call: KafkaCall) -> None:
    """Skip group, member and retention. Raises FallBack if they need the normal path."""
    version = plan_of(call).version
    if version not in VERSIONS:
        raise FallBack
    reader.string()
    reader.take(_GENERATION_BYTES)
    reader.string()
    if version >= _FIRST_WITH_INSTANCE:
        reader.string()
    if version < _FIRST_WITHOUT_RETENTION:
        reader.take(_RETENTION_BYTES)


class _PreparedResponse:
    """The encoder of one request whose response is known in advance, unless a partition fails."""

    def __init__(self, codec: KafkaCodec, success: bytes) -> None:
        self._codec = codec
        self._success = success

    def response(self, call: KafkaCall, message: Any) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        results: tuple[Any, ...] = message.partitions
        for each in results:
            if each.error_code:
                return self._codec.response(call, message)
        return [self._success]

    def error(self, call: KafkaCall, code: int, text: str) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        return self._codec.error(call, code, text)


class CommitPath(KafkaPath):
    """See `KafkaPath`."""

    def __init__(
        self, codec: KafkaCodec, call: KafkaCall, head: bytes, image: MetadataImage
    ) -> None:
        super().__init__(codec, call, head)
        self._has_epochs = self.version >= _FIRST_WITH_EPOCHS
        self._cutters: dict[int, Any] = {}
        """By the size of a list: cuts it into other bytes and positions, which alternate."""
        self._sets = PartitionSets(call.message, image)
        """Their keys are these other bytes."""

    def serve(self, requests: OpenRequests, reader: Reader, correlation_id: bytes) -> None:
        """See `KafkaPath`."""
        listed = reader.rest()
        cut = self._cutters.get(len(listed))
        parts: tuple[bytes, ...] = () if cut is None else cut(listed)
        known = self._sets.known.get(parts[::2])
        if known is None:
            known = self._decode(reader, listed)
            parts = self._cutters[len(listed)](listed)
        positions = parts[1::2]
        if not self._has_epochs:
            positions = tuple([offset + _NO_EPOCH for offset in positions])
        success = pack_int32(len(correlation_id) + len(known.success)) + correlation_id
        call = self.call_of(known.with_positions(positions), correlation_id)
        requests.run(_PreparedResponse(self.codec, success + known.success), call)

    def _decode(self, reader: Reader, listed: bytes) -> PartitionSet:
        """Decode a new set of partitions, and remember how to cut it."""
        form, done = self.form, reader.position
        position_bytes: int = POSITION.size if self._has_epochs else _OFFSET_BYTES
        no_metadata = [form.string(""), form.null_string]
        throttle = NO_THROTTLE if self.version >= _FIRST_WITH_THROTTLE else b""
        topics_count, end = reader.count(), done + len(listed)
        success = [form.no_tags, throttle, form.length(topics_count)]
        names: list[tuple[str, int]] = []
        layout = ">"
        self.begin_list()
        for _ in range(topics_count):
            topic, count = self.read_topic(reader), reader.count()
            if not 0 < count <= MAX_PARTITIONS - len(names):
                raise FallBack
            success += [topic.encoded, form.length(count)]
            for _ in range(count):
                number = reader.int32()
                layout += f"{reader.position - done}s{position_bytes}s"
                reader.take(position_bytes)
                done = reader.position
                if reader.string() not in no_metadata:
                    raise FallBack
                reader.no_tags()
                names.append((topic.name, number))
                success += [pack_int32(number), NO_ERROR, form.no_tags]
            reader.no_tags()
            success.append(form.no_tags)
        reader.finish()
        success.append(form.no_tags)
        cut = Struct(f"{layout}{end - done}s").unpack
        found = self._sets.add(cut(listed)[::2], names)
        found.success = b"".join(success)
        if len(self._sets.known) == 1:
            self._cutters = {}
        self._cutters[len(listed)] = cut
        return found
