"""Splits the data that a Kafka client sends into frames.

Each frame is a signed length of 32 bits, followed by that many bytes of content.

This module neither copies nor decodes the content. The module `codec` decodes it.
"""

from collections.abc import Callable
from typing import Final

from ..stream_decoder import LengthDecoder, PlainFrame

KafkaFrame = PlainFrame

MAX_FIRST_FRAME_BYTES: Final = 2 * 1024 * 1024
"""Maximum size of a frame for `new_kafka_decoder`, until its owner raises the limit."""

_ZOOKEEPER_CONNECT_BYTES: Final = (44, 45)
_PASSWORD_LENGTH: Final = slice(24, 28)
_PASSWORD_BYTES: Final = 16


class KafkaDecoder(LengthDecoder):
    """Splits the data of one connection into frames.

    If `buffer_updated` or `feed` raises FrameTooLargeError or RemoteProtocolError, the connection
    must be closed.
    """

    __slots__ = ("_on_growth", "held_bytes")

    _large_first_bytes = 64 * 1024

    def __init__(
        self,
        max_frame_bytes: int,
        scratch: memoryview | None = None,
        on_growth: Callable[[int], None] | None = None,
    ) -> None:
        """`on_growth` is called with each change of `held_bytes`."""
        super().__init__(max_frame_bytes, scratch)
        self.held_bytes = 0
        """Size of the separate buffer for an incomplete large frame."""
        self._on_growth = on_growth

    def get_buffer(self) -> memoryview | bytearray:
        """Return the buffer for the next bytes; never empty."""
        large = self._large
        if large is None:
            return self._view
        buffer = super().get_buffer()
        if len(large) != self.held_bytes:
            self._hold(len(large))
        return buffer

    def discard(self) -> None:
        """Free the buffer of an incomplete frame, because the connection ends."""
        if self._large is not None:
            self._large = None
            self._hold(0)

    def _hold(self, size_bytes: int) -> None:
        growth_bytes, self.held_bytes = size_bytes - self.held_bytes, size_bytes
        if self._on_growth is not None:
            self._on_growth(growth_bytes)

    def _decode_large_frame(self, frame: bytearray) -> list[KafkaFrame]:
        self._hold(0)
        return super()._decode_large_frame(frame)


def new_kafka_decoder(view: memoryview) -> KafkaDecoder:
    """Return the decoder of a new connection, for `ServerConnection`. It receives into `view`."""
    return KafkaDecoder(MAX_FIRST_FRAME_BYTES, view)


def zookeeper_problem(first: KafkaFrame) -> str | None:
    """Return why a connection that begins with this frame is refused if a ZooKeeper client sent it.

    Its first request has a protocol version 0, the last zxid, a timeout, a session id and a
    password of 16 bytes, sometimes followed by one more byte. As a request of Kafka it would be a
    Produce request without an answer.
    """
    buffer, start, end = first
    content = buffer[start : min(end, start + max(_ZOOKEEPER_CONNECT_BYTES) + 1)]
    if len(content) not in _ZOOKEEPER_CONNECT_BYTES or any(content[:4]):
        return None
    if int.from_bytes(content[_PASSWORD_LENGTH], "big") != _PASSWORD_BYTES:
        return None
    return (
        "a ZooKeeper client has connected, but this port speaks Kafka's protocol: use the port of "
        "the ZooKeeper server, which is 2181 by default"
    )
