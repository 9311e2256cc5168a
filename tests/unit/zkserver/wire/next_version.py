"""Invents the next version of the messages between servers, for tests of rolling upgrades."""

from duolog_protocol.codec import since
from duolog_protocol.native.schema import Schema
from zkserver.wire.quorum_messages import (
    PEER_MESSAGES,
    PEER_MESSAGES_BY_KEY,
    PEER_VERSION,
    PeerMessageType,
)

NEXT_VERSION = PEER_VERSION + 1


def postpone_last_field(monkeypatch, message_class, default):
    """Pretend that only `NEXT_VERSION` has the last field of a message."""
    key, schema = PEER_MESSAGES[message_class]
    *fields, last = schema.fields
    changed = Schema(message_class, *fields, since(NEXT_VERSION, last, default))
    monkeypatch.setitem(PEER_MESSAGES, message_class, PeerMessageType(key, changed))
    monkeypatch.setitem(PEER_MESSAGES_BY_KEY, key, PeerMessageType(key, changed))
