"""The iterator of one `async for` over a `Consumer`.

A step of a loop finishes the record of the step before. Another loop does not: the first one may
have been left by an exception, which looks the same as a `break`.
"""

from collections.abc import Awaitable, Callable
from typing import Self

from .record_taker import Call, RecordTaker


class RecordLoop[T]:
    """Asks for one record after the other, as one loop."""

    def __init__(self, taker: RecordTaker, step: Callable[[Call], Awaitable[T]]) -> None:
        self._taker = taker
        self._step = step
        self._token = object()

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Awaitable[T]:
        step = self._step  # Python has no quick way to call an attribute as if it were a method
        return step(self._taker.call(self._token))
