"""Frames of the messages between servers."""

from duolog_protocol.codec import Piece
from duolog_protocol.frames import Frame, FrameDecoder
from zkserver.wire.quorum_codec import MAX_PEER_FRAME_BYTES


def frames_of(pieces: list[Piece]) -> list[Frame]:
    return FrameDecoder(MAX_PEER_FRAME_BYTES).feed(b"".join(pieces))


def frame_of(pieces: list[Piece]) -> Frame:
    (frame,) = frames_of(pieces)
    return frame
