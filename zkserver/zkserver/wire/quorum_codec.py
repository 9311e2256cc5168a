"""Encoding and decoding of the messages between the servers of an ensemble.

The first line below lists the parts of a frame. The second shows its header, a msgpack array in
which `key` identifies the kind of message. Clients get their events in the same layout (see the
module `apis`).

    frame   = length header_length header records
    header  = [0, key, context, *fields]       in both directions

`context` is the last zxid that the sender knows to be committed. It is 0 if the sender knows none,
and during the handshake. Logs and metrics use it, for example to show how far a learner (a follower
or an observer) is behind. The value is the same for all receivers, so a message for several
learners is encoded only once. A receiver never commits anything because of `context`; only a
`Commit` message has that effect.

This module checks each message by itself: first the schema, then whether the fields are consistent.
Whether the message fits the state of the protocol is checked by zkserver. The messages are defined
in the module `quorum_messages` and specified in WIRE.md, section 6.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Any, Final

from duolog_protocol.apis import EVENT_CORRELATION_ID, encode_event
from duolog_protocol.codec import Piece
from duolog_protocol.errors import DecodeError, LocalProtocolError
from duolog_protocol.frames import Frame
from duolog_protocol.native.decoding import (
    MAX_ARRAY_COUNT,
    MAX_ARRAY_COUNT_UNKNOWN_PEER,
    cursor_of,
    shown,
    unpack_header,
)
from duolog_protocol.native.framing import MAX_HEADER_BYTES
from duolog_protocol.stream_decoder import LENGTH_BYTES
from duolog_protocol.types import epoch_of

from .quorum_messages import (
    MAX_IDENTITIES_BYTES,
    MAX_LONG_REQUEST_BYTES,
    MAX_PROPOSAL_BYTES,
    MAX_PROPOSAL_RECORDS,
    PEER_MESSAGES,
    PEER_MESSAGES_BY_KEY,
    Notification,
    PeerMessage,
    PeerState,
    Proposal,
)
from .txns import MAX_LEVEL_1_TXN_BYTES, MAX_TXN_BYTES, zxid_of

MAX_PEER_FRAME_BYTES: Final = (
    LENGTH_BYTES + MAX_HEADER_BYTES + MAX_IDENTITIES_BYTES + MAX_PROPOSAL_BYTES
)
"""Maximum frame size between a leader and a learner. The largest frame is a LongRequest, since a
Proposal has no identities."""
assert MAX_LONG_REQUEST_BYTES <= MAX_PROPOSAL_BYTES


def peer_frame_limit(max_txn_bytes: int) -> int:
    """Return the maximum frame size between a leader and a learner that accept Txns of this size.

    It is at least that of servers below feature level 2, so that a server with another setting can
    still follow.
    """
    unused = MAX_TXN_BYTES - max(max_txn_bytes, MAX_LEVEL_1_TXN_BYTES)
    return MAX_PEER_FRAME_BYTES - unused


MAX_SMALL_FRAME_BYTES: Final = 1024
"""Maximum frame size of all other connections, and before the welcome."""
PREFERRED_PROPOSAL_BYTES: Final = 1024 * 1024
"""Size at which a Proposal is split, unless it has a single record. A message is a sign of life
only when it has arrived completely, so it must not take long."""
CONTEXT_LAST: Final = (1 << 63) - 1
_ZXID_BYTES: Final = 8


def encode_message(message: PeerMessage, context: int, version: int) -> list[Piece]:
    """Return the pieces of a message, which are written one after another.

    `version` is the one that both ends agreed on; fields of later versions are omitted. The result
    is one frame, except for a Proposal with many or long records: it becomes several Proposals with
    the same effect. Raises LocalProtocolError for a record that is too long for a Proposal.
    """
    assert 0 <= context <= CONTEXT_LAST, context
    if type(message) is not Proposal or _fits_one_frame(message):
        return _encode(message, context, version)
    pieces: list[Piece] = []
    for part in proposals_of(message.records):
        size = len(part.records[0])
        if size > MAX_PROPOSAL_BYTES:  # possible only for a Proposal of one record
            raise LocalProtocolError(
                f"a record of {size} bytes is over the limit of {MAX_PROPOSAL_BYTES} bytes"
            )
        pieces += _encode(part, context, version)
    return pieces


def proposals_of(records: Iterable[bytes]) -> Iterator[Proposal]:
    """Split consecutive log records into Proposals that can be sent.

    The records of a Proposal belong to one epoch and have no gap. There are at most
    `MAX_PROPOSAL_RECORDS`, with at most `PREFERRED_PROPOSAL_BYTES` unless it is a single record.
    """
    part: list[bytes] = []
    size = 0
    last_zxid = -1
    for record in records:
        zxid = zxid_of(record)
        if part and (
            len(part) == MAX_PROPOSAL_RECORDS
            or size + len(record) > PREFERRED_PROPOSAL_BYTES
            or zxid != last_zxid + 1
            or epoch_of(zxid) != epoch_of(last_zxid)
        ):
            yield Proposal(last_zxid - len(part) + 1, last_zxid, tuple(part))
            part, size = [], 0
        part.append(record)
        size += len(record)
        last_zxid = zxid
    if part:
        yield Proposal(last_zxid - len(part) + 1, last_zxid, tuple(part))


def decode_message(
    frame: Frame, version: int, *, known_peer: bool = True
) -> tuple[PeerMessage, int]:
    """Decode the message of a frame and return it with its context. Raises DecodeError.

    `version` is the one that both ends agreed on; fields of later versions get their defaults.
    Headers from an unidentified peer are decoded with small limits.
    """
    buffer, start, end, _ = frame
    limit = MAX_ARRAY_COUNT if known_peer else MAX_ARRAY_COUNT_UNKNOWN_PEER
    values = unpack_header(memoryview(buffer)[start:end], limit)
    if len(values) < 3:
        raise DecodeError(f"peer header has {len(values)} values, at least 3 are needed")
    correlation_id, key, context = values[:3]
    if type(correlation_id) is not int or correlation_id != EVENT_CORRELATION_ID:
        raise DecodeError(f"correlation id {shown(correlation_id)} must be 0 between servers")
    known = PEER_MESSAGES_BY_KEY.get(key) if type(key) is int else None
    if known is None:
        raise DecodeError(f"message key {shown(key)} is unknown")
    if type(context) is not int or not 0 <= context <= CONTEXT_LAST:
        raise DecodeError(f"context {shown(context)} is not a zxid")
    message: Any = known.schema.decode(values[3:], version, cursor_of(frame))
    if type(message) is Proposal:
        _check_proposal(message)
    elif type(message) is Notification:
        _check_notification(message)
    return message, context


def _encode(message: PeerMessage, context: int, version: int) -> list[Piece]:
    key, schema = PEER_MESSAGES[type(message)]
    return encode_event(key, context, schema, message, version)


def _fits_one_frame(proposal: Proposal) -> bool:
    records = proposal.records
    assert records, proposal
    return (
        len(records) <= MAX_PROPOSAL_RECORDS and sum(map(len, records)) <= PREFERRED_PROPOSAL_BYTES
    )


def _check_proposal(proposal: Proposal) -> None:
    first, last, records = proposal
    if epoch_of(first) != epoch_of(last):
        raise DecodeError(f"Proposal covers more than one epoch: {first:#x} to {last:#x}")
    if not records or last - first + 1 != len(records):
        raise DecodeError(f"Proposal of {len(records)} records, from {first:#x} to {last:#x}")
    size = sum(map(len, records))
    if size > MAX_PROPOSAL_BYTES:
        raise DecodeError(f"Proposal of {size} bytes is over the limit of {MAX_PROPOSAL_BYTES}")
    # One comparison for all records: comparing each would double the cost of decoding.
    zxids = b"".join([record[:_ZXID_BYTES] for record in records])
    if zxids != struct.pack(f">{len(records)}Q", *range(first, last + 1)):
        wrong = next(zxid for zxid, each in enumerate(records, first) if not _has_zxid(each, zxid))
        found = records[wrong - first][:_ZXID_BYTES].hex()
        raise DecodeError(f"record of zxid {wrong:#x} begins with the zxid {found!r}")


def _has_zxid(record: bytes, zxid: int) -> bool:
    return record[:_ZXID_BYTES] == zxid.to_bytes(_ZXID_BYTES, "big")


def _check_notification(notification: Notification) -> None:
    state, vote, election_round, _ = notification
    if vote.server_id == 0:
        # A server without a vote sends a query, in round 0 or in the highest round it received.
        if vote.epoch or vote.zxid or state != PeerState.LOOKING:
            raise DecodeError(f"a server that is {state.name} must vote for a server, not {vote}")
    elif election_round == 0:
        raise DecodeError(f"a vote for server {vote.server_id} in round 0")
