"""Lets asyncio tasks share a recipe object: in turn (`TaskTurn`) or together (`OpenBlocks`)."""

import asyncio
from collections.abc import Awaitable, Callable


class TaskTurn:
    """Lets one task at a time use a recipe object that is one participant, such as a semaphore."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._task: object = None

    @property
    def is_taken(self) -> bool:
        """True between `take` and `end`."""
        return self._lock.locked()

    @property
    def is_own(self) -> bool:
        """True if the current task has the turn, and so would wait for itself."""
        return self._task is asyncio.current_task()

    async def take(self) -> None:
        """Wait until the earlier tasks have ended their turns."""
        await self._lock.acquire()
        self._task = asyncio.current_task()

    def end(self, after: asyncio.Task[None] | None = None) -> None:
        """End the turn, at once or when the task `after` has ended. Any task may call this."""
        self._task = None
        if after is None:
            self._lock.release()
        else:
            after.add_done_callback(lambda _: self._lock.release())


class OpenBlocks:
    """Counts the `async with` blocks of an object, so that only the last one closes it."""

    def __init__(self) -> None:
        self.count = 0
        self._opening = asyncio.Lock()

    async def enter(self, prepare: Callable[[], Awaitable[object]] | None = None) -> None:
        """Count the start of an `async with` block.

        If no other block is open, first await `prepare`. Concurrent calls wait until that is done.
        """
        async with self._opening:
            if not self.count and prepare is not None:
                await prepare()
            self.count += 1

    def leave(self) -> bool:
        """Count the end of an `async with` block, and return whether no block is open any more."""
        self.count = max(self.count - 1, 0)
        return not self.count
