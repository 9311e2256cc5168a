"""The start and the stop of a blocking client in one process, on the client thread.

Nothing here refers to the blocking object, so the program can drop that object.
"""

import asyncio
import threading
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from ..brokers.problems import LOG
from ..errors import Error, RequestTimeoutError
from ..executor import EXIT_SECONDS, Executor
from ..lifecycle import ClientLifecycle
from .access import ClientAccess
from .client_thread import ClientThread

MIN_START_SECONDS: Final = 1.0
"""Minimum time for which a call waits for a start that it has begun, unless it is a `send`."""
MAX_FLUSH_COUNT: Final = 100
"""Maximum length of a chain of records and callbacks that a stop follows."""
_POLL_SECONDS: Final = 0.002


class StillConnectingError(RequestTimeoutError):
    """The call has not begun, and the start continues."""


class Lifecycle(ClientLifecycle):
    """Starts an asyncio client in a task of its own, so that each caller keeps its time limit.

    The client counts as new until that task has succeeded, because each call must wait for it.
    """

    def __init__(self, access: ClientAccess, thread: ClientThread) -> None:
        super().__init__(f"Blocking{type(access.client).__name__}")
        self.client = access.client
        self.is_consumer = access.is_consumer
        self._access = access
        self.thread = thread
        self.callbacks = Executor("duolog callback")
        weakref.finalize(self, self.callbacks.close).atexit = False
        self.deserializing = threading.RLock()
        """A deserializer need not be thread-safe."""
        self.is_unused = True
        """No start has begun, so nothing in the client belongs to one process."""
        self.abandoning: asyncio.Task[Any] | None = None
        """The task that stops the client in the background, without a waiting caller."""
        self._finalizer: weakref.finalize[Any, Any] | None = None
        self._starting: asyncio.Task[Exception | None] | None = None

    def stop_when_dropped(self, owner: object, on_dropped: Callable[[Lifecycle], None]) -> None:
        """Call a function if the program drops the blocking object before it has stopped it."""
        self._finalizer = weakref.finalize(owner, on_dropped, self)
        self._finalizer.atexit = False

    def move_to(self, thread: ClientThread) -> None:
        """Continue in a child process, with the subscription and the listeners of the client."""
        assert self.is_unused
        self.callbacks.reset()
        self.thread = thread

    async def start(self, timeout: float | None, limit: float | None, first: float | None) -> None:
        """Wait `limit` s for a running start; or begin one with `timeout`, and wait `first` s."""
        self.is_unused = False
        while self.is_new:
            task = self._starting
            is_own = task is None
            if task is None:
                task = self._starting = asyncio.create_task(self._start(timeout))
                limit = first
            try:
                await asyncio.wait([task], timeout=limit)
            except asyncio.CancelledError:
                if is_own:
                    task.cancel()
                raise
            if not task.done():
                raise StillConnectingError(f"no connection within {limit} s: check the servers")
            if task is self._starting:
                self._starting = None
            if not task.cancelled() and (error := task.result()):
                raise error

    async def _start(self, timeout: float | None) -> Exception | None:
        self.thread.clients[self] = None
        try:
            await self.client.start(timeout)
        except BaseException as error:
            self.on_start_failed()
            self.thread.clients.pop(self, None)
            if not isinstance(error, Exception):
                raise
            if getattr(error, "retriable", False):  # any other error waits for the next call
                LOG.info("the start has failed: %s", error)
                self._starting = None
            return error
        self.on_usable()
        return None

    def on_usable(self) -> None:
        """Let calls reach the client. Idempotent."""
        if self.is_new:
            self.on_start()

    async def flush_callbacks(self, timeout: float | None = None) -> None:
        """Before a stop, let the callbacks of all records run while they can still send."""
        if self.is_new or not self.callbacks.has_threads:
            return
        limit = self._access.flush_limit_ms() / 1000
        if not limit:
            return
        with suppress(Error, TimeoutError):  # the stop reports what is left
            async with asyncio.timeout(limit if timeout is None else min(limit, timeout)):
                for _ in range(MAX_FLUSH_COUNT):
                    await self._access.flush()
                    await asyncio.sleep(0)  # the futures submit their callbacks
                    await self._until_callbacks_end()
                    if not self._access.has_records() and not self.callbacks.pending:
                        return

    async def _until_callbacks_end(self) -> None:
        """Wait for the pending callbacks. Raises TimeoutError if one of them hangs."""
        earlier = self.callbacks.pending.copy()
        while earlier:
            count = len(earlier)
            async with asyncio.timeout(EXIT_SECONDS):
                while len(earlier) == count:
                    await asyncio.sleep(_POLL_SECONDS)
                    earlier &= self.callbacks.pending

    async def stop(self, stop: Callable[[], Awaitable[Any]], caller: object = None) -> Any:
        """End a running start, and call the client's `stop`."""
        if self.is_new and self._starting is not None and self._starting.cancel():
            self.on_usable()
            self.on_stop()
            await asyncio.wait([self._starting])
        self.on_stop(caller)
        try:
            return await stop()
        except asyncio.CancelledError:
            self._access.on_stop_interrupted()
            raise
        finally:
            if not self._access.is_in_run():  # else a handler has called
                self.on_stopped()
                self.thread.clients.pop(self, None)
                if self._finalizer is not None and not self.is_new:
                    self._finalizer.detach()  # a handler can lead from here back to the owner

    def abandon(self) -> asyncio.Task[Any]:
        """Stop the client as after an exception, because the process ends or has dropped it."""
        self._access.on_exit()
        if self.abandoning is None:
            self.abandoning = asyncio.create_task(self.stop(self._access.stop_at_exit))
        return self.abandoning
