"""Zigzag variable-length integers of Kafka's records.

The functions here handle numbers of any size. Two other modules take shortcuts for small numbers:
`record_columns` decodes one- and two-byte varints inline, and `records` encodes small numbers with
the lookup table `VARINT`. Source: Kafka `ByteUtils`.
"""

from typing import Final


def encode_varint(value: int) -> bytes:
    """Encode a 64-bit integer: zigzag, then seven bits in each byte, low bits first."""
    rest = value << 1 ^ value >> 63
    assert 0 <= rest < 1 << 64, value
    if rest < 0x80:
        return bytes((rest,))
    if rest < 0x4000:
        return bytes((rest & 0x7F | 0x80, rest >> 7))
    if rest < 0x200000:
        return bytes((rest & 0x7F | 0x80, rest >> 7 & 0x7F | 0x80, rest >> 14))
    out = bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


def decode_varint(data: bytes, position: int, bits: int = 32) -> tuple[int, int]:
    """Return the integer at `position` and the position after it.

    Raises IndexError at the end of the data and ValueError for a number of more than `bits` bits.
    """
    rest = shift = 0
    while True:
        byte = data[position]
        position += 1
        rest |= (byte & 0x7F) << shift
        if byte < 0x80:
            if rest >> bits:
                raise ValueError(f"a number has more than {bits} bits")
            return rest >> 1 ^ -(rest & 1), position
        shift += 7
        if shift >= bits:
            raise ValueError(f"a number has more than {bits} bits")


_BYTES: Final = [bytes([each]) for each in range(256)]
TABLE_END: Final = 1 << 13
VARINT: Final = (
    *_BYTES[:0x80:2],
    *[low + high for high in _BYTES[1:0x80] for low in _BYTES[0x80::2]],
)
"""Encoded forms of 0 to 8191, which take one or two bytes."""
