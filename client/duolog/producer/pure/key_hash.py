"""The partition of a key by Kafka's murmur2 hash, so that all clients choose the same partition.

The build compiles this module. Source: Kafka `Utils.murmur2`, `BuiltInPartitioner.partitionForKey`.
"""

from functools import lru_cache
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.compiled import is_compiled

if TYPE_CHECKING:
    from mypy_extensions import i64

_SEED: Final = 0x9747B28C
_M: Final = 0x5BD1E995
_MASK: Final = 0xFFFFFFFF
_CACHED_KEYS: Final = 8192
_CACHED_KEY_BYTES: Final[int] = -1 if is_compiled() else 64
"""Maximum length of a key whose hash is cached, so that the cache stays under 2 MiB. Compiled
code needs no cache."""
_UNPACK_WORDS: Final[list[Any]] = [Struct(f"<{words}I").unpack_from for words in range(16)]


def murmur2(data: Any) -> int:
    """Return the unsigned hash of bytes."""
    length: i64 = len(data)
    value: i64 = _SEED ^ length
    count = length >> 2
    if count:
        unpack = _UNPACK_WORDS[count] if count < 16 else Struct(f"<{count}I").unpack_from
        words: tuple[int, ...] = unpack(data)
        for each in words:
            word: i64 = each
            mixed = word * _M & _MASK
            value = (value * _M ^ (mixed ^ mixed >> 24) * _M) & _MASK
    at = count << 2
    if at < length:
        while at < length:
            byte: i64 = data[at]
            value ^= byte << 8 * (at & 3)
            at += 1
        value = value * _M & _MASK
    value = (value ^ value >> 13) * _M & _MASK
    return value ^ value >> 15


def partition_for_key(key: Any, partitions_count: int) -> int:
    """Return the partition of a key.

    It is the hash without its sign bit, modulo the number of partitions.
    """
    value: int = _cached_murmur2(key) if len(key) <= _CACHED_KEY_BYTES else murmur2(key)
    return (value & 0x7FFFFFFF) % partitions_count


_cached_murmur2: Final = lru_cache(_CACHED_KEYS)(murmur2)
