"""The fast path of OffsetCommit in the native protocol: decodes requests and encodes responses.

The module `partition_sets` keeps the decoded requests. From a later request for the same
partitions, this module decodes only the offsets and their leader epochs.
"""

from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.broker.group_messages import OffsetCommitPartition
from duolog_protocol.native.encoding import renumbered

from ...groups.pure.commits import POSITION
from ...network.client_codecs import NativeCall, NativeCodec
from ...network.fast_paths import FallBack
from .native_wire import NativePath, PackedReader
from .partition_sets import MAX_PARTITIONS, PartitionSet, PartitionSets

if TYPE_CHECKING:
    from mypy_extensions import i64

    from duolog_protocol.codec import Piece

    from ...metadata.metadata_image import MetadataImage
    from ...network.client_requests import OpenRequests

_FIELD_COUNT: Final[int] = len(OffsetCommitPartition._fields)
_EMPTY_STRING: Final = 0xA0
_NIL: Final = 0xC0
_pack_position: Final[Any] = POSITION.pack


class NativeCommitPath(NativePath):
    """See `NativePath`. It is also the encoder of its requests."""

    def __init__(self, codec: NativeCodec, call: NativeCall, image: MetadataImage) -> None:
        super().__init__(codec, call, call.message._replace(partitions=()))
        self._sets = PartitionSets(call.message, image)
        """The key of a set has the encoded topic and number of each partition."""
        self._response: object = None
        self._response_frame = b""

    def serve(
        self,
        requests: OpenRequests,
        call: NativeCall,
        count: i64,
        listed: PackedReader,
        attachments: PackedReader,
    ) -> None:
        """See `NativePath`."""
        if count > MAX_PARTITIONS:
            raise FallBack
        names: list[bytes] = []
        positions: list[bytes] = []
        for _ in range(count):
            listed.structure(_FIELD_COUNT)
            start = listed.position
            listed.skip_topic()
            listed.integer()
            names.append(listed.data[start : listed.position])
            positions.append(_pack_position(listed.integer(), listed.int32()))
            metadata = listed.byte()
            if metadata != _EMPTY_STRING and metadata != _NIL:  # noqa: PLR1714 no tuple is built
                raise FallBack
        listed.finish()
        attachments.finish()
        key = b"".join(names)
        known = self._sets.known.get(key) or self._add_set(key, count)
        call.message = known.with_positions(positions)
        requests.run(self, call)

    def _add_set(self, key: bytes, count: i64) -> PartitionSet:
        reader = PackedReader(key, 0, len(key))
        names: list[tuple[str, int]] = []
        for _ in range(count):
            names.append((self.read_topic(reader), int(reader.int32())))
        return self._sets.add(key, names)

    def response(self, call: NativeCall, message: Any) -> list[Piece]:
        """See `client_codecs.Encoder`. The handler repeats one immutable object after a success."""
        if message is not self._response:
            self._response_frame = b"".join(self.codec.response(call, message))
            self._response = message
        return [renumbered(self._response_frame, call.correlation_id)]

    def error(self, call: NativeCall, code: int, text: str) -> list[Piece]:
        """See `client_codecs.Encoder`."""
        return self.codec.error(call, code, text)
