"""Caches that speed up the decoding of Fetch requests and the encoding of their responses.

A consumer without a fetch session lists all its partitions in every request, and most entries do
not change. Each cache remembers the entries of single partitions, and the last long list of
partitions of each topic. librdkafka rotates its list with each request, so a new list is compared
with the rotated previous list, block by block. The caches affect only the speed, never the result.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Any, Final

MAX_NAME_LENGTH: Final = 255
"""Longer topic names are invalid, and must not enter a cache."""
_PARTITIONS: Final = 4096
"""Maximum number of single partitions in a cache, and of those in a list; 400 bytes each."""
_LISTS: Final = 8
_BLOCK: Final = 24
_NO_RECORDS: Final = b""


def _remember(lists: dict[Any, Any], key: tuple[str, int], value: object) -> None:
    lists[key] = value
    if len(lists) > _LISTS:
        lists.clear()  # one step, because brokers in several threads share the caches


class RepeatedPositions:
    """Decodes the partitions of one topic in a request."""

    def __init__(self, decode: Callable[[str, bytes], Any], size_bytes: int) -> None:
        """`decode` takes the topic and the `size_bytes` of one partition."""
        self._decode = lru_cache(_PARTITIONS)(decode)
        self._split = re.compile(b"(?s).{%d}" % size_bytes).findall
        self._size_bytes = size_bytes
        self._lists: dict[tuple[str, int], tuple[bytes, list[Any]]] = {}

    def decode(self, topic: str, data: bytes, count: int) -> Iterable[Any]:
        """Return the `count` partitions in `data`."""
        if not 2 * _BLOCK < count <= _PARTITIONS:
            return map(self._decode, repeat(topic), self._split(data))
        size = self._size_bytes
        old, found = self._lists.pop((topic, count), (b"", []))
        shift = max(old.find(data[:size]), 0) // size
        old, found = old[shift * size :] + old[: shift * size], found[shift:] + found[:shift]
        for at in range(0, count, _BLOCK):
            block = data[at * size : (at + _BLOCK) * size]
            if not old.startswith(block, at * size):
                found[at : at + _BLOCK] = map(self._decode, repeat(topic), self._split(block))
        _remember(self._lists, (topic, count), (data, found))
        return found


class RepeatedAnswers:
    """Encodes the partitions without records of one topic in a response."""

    def __init__(self, encode: Callable[[Any], bytes]) -> None:
        """`encode` takes an answer, whose first field is the topic and whose last one is empty."""
        self._encode = lru_cache(_PARTITIONS)(encode)
        self._lists: dict[tuple[str, int], tuple[list[Any], list[Any]]] = {}

    def encode(self, answers: Sequence[Any]) -> Sequence[Any]:
        """Return the answers in their order, with bytes in place of those that are encoded."""
        key = topic, count = answers[0][0], len(answers)
        if len(topic) > MAX_NAME_LENGTH:
            return answers
        encode = self._encode
        if not 2 * _BLOCK < count <= _PARTITIONS:
            return [encode(each) if each[-1] is _NO_RECORDS else each for each in answers]
        old, encoded = self._lists.pop(key, ([], [None] * count))
        shift = old.index(answers[0]) if answers[0] in old else 0
        old, encoded = old[shift:] + old[:shift], encoded[shift:] + encoded[:shift]
        new, found = list(answers), list[Any]()
        for start in range(0, count, _BLOCK):
            block = slice(start, start + _BLOCK)
            if new[block] == old[block]:
                found.append(b"".join(encoded[block]))
                continue
            for at, each in enumerate(new[block], start):
                if each[-1] is _NO_RECORDS:
                    encoded[at] = encode(each)
                    found.append(encoded[at])
                else:
                    new[at] = None  # the cache must not keep records
                    found.append(each)
        _remember(self._lists, key, (new, encoded))
        return found
