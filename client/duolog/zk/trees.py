"""Walks trees of znodes level by level, with many requests in flight."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from duolog_protocol.errors import NoNodeError

MAX_IN_FLIGHT: Final = 256


async def for_all[T](paths: Sequence[str], call: Callable[[str], Awaitable[T]]) -> list[T]:
    """Call a function for each path. After an error, the calls that have begun still end."""
    results: list[T] = []
    for start in range(0, len(paths), MAX_IN_FLIGHT):
        calls = map(call, paths[start : start + MAX_IN_FLIGHT])
        for result in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results


async def levels(top: str, get_children: Callable[[str], Awaitable[list[str]]]) -> list[list[str]]:
    """Return the paths at each depth, beginning with `top`. Raises NoNodeError only for `top`."""

    async def children(path: str) -> list[str]:
        try:
            return [f"{path.rstrip('/')}/{name}" for name in sorted(await get_children(path))]
        except NoNodeError:
            if path == top:
                raise
            return []

    found, level = [], [top]
    while level:
        found.append(level)
        level = [path for paths in await for_all(level, children) for path in paths]
    return found
