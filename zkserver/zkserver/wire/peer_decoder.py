"""Decodes the bytes of another server of the ensemble into messages, without I/O.

The table lists the stages of a connection, and which messages the decoder accepts in each.
PeerHello is the first message of the server that opens a connection, and PeerWelcome accepts it.

    HANDSHAKE  only the first message is allowed: PeerHello, or the answer to this server's hello
    OPEN       the messages that the purpose of the connection allows
    CLOSED     the connection was refused

This module splits the stream into messages and checks which message is allowed at which stage. On a
connection that this server has accepted, the caller changes the stage to OPEN by calling `open`. On
a connection that this server has opened, the decoder changes the stage itself when it receives
PeerWelcome, because more messages may follow at once.

During the handshake, and on connections for leader election, only small frames are accepted. The
decoder never sees the preamble (the first eight bytes of a connection):
`connection.ServerConnection` removes it, and passes the rest to the decoder.
"""

from enum import Enum, auto
from types import UnionType
from typing import Final, get_args

from duolog_protocol.errors import RemoteProtocolError
from duolog_protocol.frames import Frame
from duolog_protocol.native.framing import frame_at
from duolog_protocol.stream_decoder import StreamDecoder

from .quorum_codec import MAX_PEER_FRAME_BYTES, MAX_SMALL_FRAME_BYTES, decode_message
from .quorum_messages import (
    HANDSHAKE_VERSION,
    LeaderMessage,
    LeaderService,
    LearnerMessage,
    LearnerService,
    Notification,
    PeerHello,
    PeerMessage,
    PeerPurpose,
    PeerRefusal,
    PeerWelcome,
)

Received = tuple[PeerMessage, int]
"""(message, context)."""


class PeerStage(Enum):
    """Stages of a connection. A connection only moves down this list."""

    HANDSHAKE = auto()
    OPEN = auto()
    CLOSED = auto()


def _classes(union: UnionType) -> frozenset[type]:
    return frozenset(get_args(union))


_HELLO: Final = frozenset({PeerHello})
_ANSWER: Final = frozenset({PeerWelcome, PeerRefusal})
_ALLOWED: Final[dict[tuple[PeerPurpose, bool], frozenset[type]]] = {
    (PeerPurpose.ELECTION, False): frozenset({Notification}),
    (PeerPurpose.ELECTION, True): frozenset({Notification}),
    (PeerPurpose.LEARNER, False): _classes(LearnerMessage | LearnerService),
    (PeerPurpose.LEARNER, True): _classes(LeaderMessage | LeaderService),
}
"""(purpose, whether this server dialled) -> messages that the peer may send."""


class PeerDecoder(StreamDecoder[Received]):
    """Decodes the bytes of one server into messages, independent of how they arrive.

    `buffer_updated` and `feed` raise RemoteProtocolError or its subclasses FrameTooLargeError and
    DecodeError: for messages that cannot be decoded or are not allowed at this stage. After an
    error the decoder must not be used again, and messages that the same bytes had completed are
    lost.
    """

    __slots__ = ("_allowed", "_max_learner_frame_bytes", "_purpose", "stage", "version")

    def __init__(
        self,
        purpose: PeerPurpose | None = None,
        scratch: memoryview | None = None,
        max_learner_frame_bytes: int = MAX_PEER_FRAME_BYTES,
    ) -> None:
        """`purpose` is that of a connection which this server dialled; None for an accepted one.

        `max_learner_frame_bytes`: maximum frame size between a leader and a learner.
        """
        super().__init__(MAX_SMALL_FRAME_BYTES, scratch)
        self.stage = PeerStage.HANDSHAKE
        self.version = HANDSHAKE_VERSION
        """Version of the messages that follow. The PeerWelcome determines it."""
        self._purpose = purpose
        self._max_learner_frame_bytes = max_learner_frame_bytes
        self._allowed = _HELLO if purpose is None else _ANSWER

    def open(self, purpose: PeerPurpose, version: int) -> None:
        """Accept the messages that `purpose` allows, on a connection whose hello was welcomed.

        `version` is the one that this server's PeerWelcome names.
        """
        assert self._purpose is None, "the PeerWelcome opens a connection that this server dialled"
        assert self.stage is PeerStage.HANDSHAKE, self.stage
        self._purpose = purpose
        self._set_open(_ALLOWED[purpose, False], version)

    def _set_open(self, allowed: frozenset[type], version: int) -> None:
        self.stage = PeerStage.OPEN
        self.version = version
        self._allowed = allowed
        if self._purpose is PeerPurpose.LEARNER:
            self.max_frame_bytes = self._max_learner_frame_bytes

    def _decode_chunk(self, chunk: bytes) -> list[Received]:
        received: list[Received] = []
        position = 0
        while (frame := frame_at(chunk, position, self.max_frame_bytes)) is not None:
            received.append(self._decode(frame))
            position = frame[3]
        self._keep_incomplete_frame(chunk, position)
        return received

    def _decode_large_frame(self, frame: bytearray) -> list[Received]:
        found = frame_at(frame, 0, self.max_frame_bytes)
        assert found is not None, len(frame)
        return [self._decode(found)]

    def _decode(self, frame: Frame) -> Received:
        message, context = decode_message(
            frame, self.version, known_peer=self.stage is PeerStage.OPEN
        )
        if type(message) not in self._allowed:
            names = ", ".join(sorted(each.__name__ for each in self._allowed)) or "nothing"
            raise RemoteProtocolError(f"received {type(message).__name__}, allowed: {names}")
        if self.stage is PeerStage.HANDSHAKE:
            self._process_handshake(message)
        return message, context

    def _process_handshake(self, message: PeerMessage) -> None:
        if isinstance(message, PeerWelcome):
            assert self._purpose is not None, "an accepted connection received a PeerWelcome"
            self._set_open(_ALLOWED[self._purpose, True], message.version)
            return
        self._allowed = frozenset()  # the peer must wait for the answer to its hello
        if isinstance(message, PeerRefusal):
            self.stage = PeerStage.CLOSED
