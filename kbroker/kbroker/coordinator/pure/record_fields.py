"""Fields of the keys and values in the internal topics, in Kafka's encoding."""

from duolog_protocol.broker import fields


class UnreadableRecordError(ValueError):
    """A key or a value does not have the layout of its version."""


def encode_string(text: str) -> bytes:
    """Encode a string with its length."""
    encoded = text.encode()
    assert len(encoded) <= fields.MAX_STRING_BYTES, len(encoded)
    return len(encoded).to_bytes(2, "big") + encoded


class FieldReader(fields.FieldReader):
    """Reads the fields of one key or value."""

    __slots__ = ()

    error = UnreadableRecordError
