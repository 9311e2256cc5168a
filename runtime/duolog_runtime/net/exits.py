"""Passes on an exit that a signal handler raises while uvloop calls a protocol.

uvloop closes the connection instead. It hands the exception to `connection_lost`, except one from
`get_buffer`, which it discards (`handles/stream.pyx`).
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, Final

EXITS: Final = (SystemExit, KeyboardInterrupt)


def raise_soon(loop: asyncio.AbstractEventLoop, error: BaseException) -> None:
    """Raise an exit in a callback of its own, from which both event loops pass it on."""

    def raise_it() -> None:
        raise error

    loop.call_soon(raise_it)


def guarded_get_buffer(loop: asyncio.AbstractEventLoop, link: Any) -> Callable[[int], Any]:
    """Return a `get_buffer` that asks a link's current `endpoint`, and raises no exit itself.

    A function can't do that, because Python runs pending signal handlers before its first `try`. A
    generator continues inside the `try`.
    """

    def buffers() -> Generator[Any, Any]:
        while True:
            try:
                while True:
                    yield link.endpoint.get_buffer()
            except EXITS as error:
                raise_soon(loop, error)

    generator = buffers()
    next(generator)
    return generator.send
