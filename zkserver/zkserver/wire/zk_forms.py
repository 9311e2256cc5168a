"""A lookup table that speeds up the decoding of native GetData, Exists, GetChildren and SetData.

"Native" means duolog's own protocol, in which the header of a request is a msgpack array. The table
lists the usual encodings of these requests, by the length of the header and its first six bytes.
Each entry gives the msgpack type byte that the path must have. The decoder then only compares
values, which is faster in Python than computing them.
"""

import struct
from typing import Any, Final

from duolog_protocol.codec import array_header
from duolog_protocol.native.encoding import pack
from duolog_protocol.stream_decoder import LENGTH_BYTES
from duolog_protocol.zk.zk_messages import EXISTS, GET_CHILDREN, GET_DATA, SET_DATA

_BEGIN: Final = struct.Struct(">I10sIH")
"""Frame length; header length and the first six bytes of the header; correlation id; prefix of the
path."""
BEGIN_BYTES: Final = _BEGIN.size
unpack_begin = _BEGIN.unpack_from
_HEADER_AT: Final = 8
PATH_AT: Final = 18
"""Position of the path's tag in a frame."""

_FIXSTR: Final = 0xA0
_FIXSTR_BYTES: Final = 32
_FIXSTR_MASK: Final = 0xE0
_STR8: Final = 0xD9
_STR8_BYTES: Final = 256
BYTE_INTS: Final = 128
"""Integers from 0 up to, but excluding, this number are encoded as one byte of the same value."""
_MINUS_ONE: Final = 0xFF
_UINT8: Final = 0xCC
_UINT16: Final = 0xCD
_unpack_u16 = struct.Struct(">H").unpack_from
_INT32_LAST: Final = (1 << 31) - 1
VERSION: Final = (*range(BYTE_INTS), *[None] * (_MINUS_ONE - BYTE_INTS), -1)
"""The version that one byte encodes, by the byte; None if the version takes more bytes."""

SET_DATA_KEY: Final = SET_DATA.key
_VERSIONS: Final = {
    tag: struct.Struct(layout)
    for tag, layout in ((0xCC, ">B"), (0xCD, ">H"), (0xCE, ">I"), (0xD2, ">i"))
}

Form = tuple[int, int, int, int, int]
"""(API key, prefix of the path, length of the frame, start and end of the path in the frame).

The prefix is the two bytes at `PATH_AT`: tag and slash of a short path, tag and length of a
longer one. The watch follows the path; in a SetData, the length of the data and the version follow,
one byte each.

A SetData has its length without data as a negative number. No frame has such a length, so the
comparison of lengths that the decoder needs anyway also separates reads from writes, and the sum of
both lengths is that of the data.
"""


def _forms() -> dict[bytes, Form]:
    """Return the forms by the length of the header and its first six bytes."""
    found = {}
    for api in (GET_DATA, EXISTS, GET_CHILDREN, SET_DATA):
        fields = api.request.count(0)
        head = array_header(3 + fields) + pack(api.key) + b"\x00\xce"
        for size in range(1, _STR8_BYTES):
            is_short = size < _FIXSTR_BYTES
            prefix = (_FIXSTR | size) << 8 | ord("/") if is_short else _STR8 << 8 | size
            start = PATH_AT + (1 if is_short else 2)
            header_bytes = start + size + fields - 1 - _HEADER_AT
            length = LENGTH_BYTES + header_bytes
            begin = header_bytes.to_bytes(LENGTH_BYTES, "big") + head
            expected_length = length if api is not SET_DATA else -length
            found[begin] = (api.key, prefix, expected_length, start, start + size)
    return found


FORMS: Final = _forms()
MIN_FRAME_LIMIT_BYTES: Final = 1024
"""Minimum frame limit of a decoder that uses these forms: none of their frames is longer."""


def decode_set_data(chunk: bytes, at: int, header_end: int, end: int) -> tuple[Any, ...] | None:
    """Decode `<path> <data length> <version>` and the data of a SetData in a usual encoding.

    The fields begin at `at`, the header ends at `header_end` and the complete frame at `end`. Data
    has up to 64 KiB. Returns None for any other encoding, which the schema must decode.
    """
    data_bytes = end - header_end
    if data_bytes < 0:
        return None
    tag = chunk[at]
    path_start = at + 1
    if tag & _FIXSTR_MASK == _FIXSTR:
        path_end = path_start + (tag & ~_FIXSTR_MASK)
    elif tag == _STR8:
        path_start += 1
        path_end = path_start + chunk[at + 1]
    else:
        return None
    at = path_end
    if at + 2 > header_end:
        return None
    tag = chunk[at]
    if tag == _UINT16 and at + 4 <= header_end:
        (tag,) = _unpack_u16(chunk, at + 1)
        at += 3
    elif tag == _UINT8:
        tag = chunk[at + 1]
        at += 2
    elif tag < BYTE_INTS:
        at += 1
    else:
        return None
    if tag != data_bytes or at >= header_end:
        return None
    version = VERSION[chunk[at]]
    at += 1
    if version is None:
        layout = _VERSIONS.get(chunk[at - 1])
        if layout is None or at + layout.size != header_end:
            return None
        (version,) = layout.unpack_from(chunk, at)
        if version > _INT32_LAST:
            return None
    elif at != header_end:
        return None
    try:
        path = chunk[path_start:path_end].decode()
    except UnicodeDecodeError:
        return None
    return path, chunk[header_end:end], version
