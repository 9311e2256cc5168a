"""Decodes consecutive zkserver requests that have the same layout with one call of `struct`.

This applies to duolog's native protocol.

A client that pipelines mostly sends similar requests: frames of one length, with paths of one
length. The first frame determines the layout. One pass of `iter_unpack` then decodes all such
frames. This saves a function call, two slices and a dictionary lookup for each frame, which halves
the time.
"""

import struct
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from duolog_protocol.stream_decoder import LENGTH_BYTES

from .recent_reads import RecentReads
from .zk_forms import BEGIN_BYTES, BYTE_INTS, PATH_AT, SET_DATA_KEY, Form

MAX_LAYOUTS: Final = 256
"""Maximum number of cached layouts of each kind."""
_BEGIN_BYTES: Final = 14
"""Size of the frame length, the header length and the first six bytes of the header."""


def decode_run(
    chunk: bytes,
    position: int,
    length: int,
    form: Form,
    recent: RecentReads,
    requests: list[tuple[int, int, Any]],
) -> int:
    """Decode the requests from `position` on that have the length and the form of the first one.

    Returns the end of the run: the first frame that differs or that only its schema can decode.
    That is `position` if there is no run.
    """
    frame_bytes = LENGTH_BYTES + length
    following = position + frame_bytes
    if not chunk.startswith(chunk[position : position + _BEGIN_BYTES], following):
        return position
    api_key, _, expected_length, _, _ = form
    frames = memoryview(chunk)[position : len(chunk) - (len(chunk) - position) % frame_bytes]
    if length == expected_length:
        count = _decode_reads(frames, form, recent, requests)
    elif api_key == SET_DATA_KEY and 0 <= length + expected_length < BYTE_INTS:
        count = _decode_sets(frames, length, form, requests)
    else:
        count = 0
    return position + count * frame_bytes


def _decode_reads(
    frames: memoryview,
    form: Form,
    recent: RecentReads,
    requests: list[tuple[int, int, Any]],
) -> int:
    """Decode reads and return their number."""
    api_key, expected_prefix, _, start, path_end = form
    begin = bytes(frames[:_BEGIN_BYTES])
    prefix = expected_prefix.to_bytes(2, "big")
    layout = _layout_of_reads(path_end + 1 - PATH_AT)
    known, append = recent.messages.get, requests.append
    before = len(requests)
    for its_begin, correlation_id, key in layout.iter_unpack(frames):
        if its_begin != begin or not correlation_id:
            break
        message = known(key)  # a cached key includes the prefix, so it needs no check
        if message is None:
            if key.startswith(prefix):
                message = recent.decode(key, key[start - PATH_AT : -1], key[-1])
            if message is None:
                break
        append((api_key, correlation_id, message))
    return len(requests) - before


def _decode_sets(
    frames: memoryview, length: int, form: Form, requests: list[tuple[int, int, Any]]
) -> int:
    """Decode SetData requests whose data length and version take one byte; return their number."""
    api_key, expected_prefix, expected_length, start, path_end = form
    data_bytes = length + expected_length
    begin = bytes(frames[:_BEGIN_BYTES])
    is_short = start < BEGIN_BYTES
    expected_tag = expected_prefix >> 8 if is_short else expected_prefix
    layout = _layout_of_sets(is_short, path_end - start, data_bytes)
    append, before = requests.append, len(requests)
    with suppress(UnicodeDecodeError):
        for its_begin, correlation_id, tag, path, size, version, data in layout.iter_unpack(frames):
            if (
                its_begin != begin
                or not correlation_id
                or tag != expected_tag
                or size != data_bytes
                or version < -1
            ):
                break
            append((api_key, correlation_id, (path.decode(), data, version)))
    return len(requests) - before


@lru_cache(MAX_LAYOUTS)
def _layout_of_reads(key_bytes: int) -> struct.Struct:
    """Return the layout: bytes before the correlation id; the id; path with its tag, and watch."""
    return struct.Struct(f">{_BEGIN_BYTES}sI{key_bytes}s")


@lru_cache(MAX_LAYOUTS)
def _layout_of_sets(is_short: bool, path_bytes: int, data_bytes: int) -> struct.Struct:
    """Return the layout: as of reads up to the id; tag and path; data length; version; data."""
    tag = "B" if is_short else "H"
    return struct.Struct(f">{_BEGIN_BYTES}sI{tag}{path_bytes}sBb{data_bytes}s")
