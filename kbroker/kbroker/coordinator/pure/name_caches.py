"""Caches whose keys come from the requests of clients, such as group ids and topic ids.

Each cache has a maximum number of entries. With that limit alone, a cache would grow for hours with
keys that no client uses any more. The broker therefore empties these caches every five minutes. The
keys that are still in use are cached again by the next requests.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, cast

from duolog_protocol.kafka.wire import topic_id_bytes, topic_id_text

CLEAR_NAMES_MS: Final = 300_000
_CLEARERS: Final = [topic_id_bytes.cache_clear, topic_id_text.cache_clear]


def name_cache[F: Callable[..., Any]](max_entries: int) -> Callable[[F], F]:
    """Like `lru_cache`, for a cache that `clear_name_caches` empties."""

    def cached(function: F) -> F:
        wrapper = lru_cache(max_entries)(function)
        _CLEARERS.append(wrapper.cache_clear)
        return cast("F", wrapper)

    return cached


def clear_name_caches() -> None:
    """Empty all these caches."""
    for clear in _CLEARERS:
        clear()
