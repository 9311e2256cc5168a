"""A thread with an event loop, on which one server of a cluster runs.

A paused thread behaves as a process after SIGSTOP: the system still accepts connections and keeps
what clients send, and the server does nothing until it continues.
"""

import asyncio
from collections.abc import Coroutine
from threading import Event
from typing import Any

from duolog.blocking.loop_thread import LoopThread

from .server_loop import ServerLoop


class ServerThread(LoopThread):
    """A thread with an event loop for servers. All methods are for other threads."""

    loop: ServerLoop

    def __init__(self, name: str) -> None:
        self._gate: Event | None = None
        """Set when the paused thread may continue; None if it is not paused."""
        super().__init__(name, ServerLoop())

    def _serve(self) -> None:
        asyncio.set_event_loop(self.loop)
        try:
            self.loop.run_forever()
        finally:
            # If warnings are errors, uvloop's `close` waits until the peer ends an open connection.
            self.loop.abort_connections()
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
            self.loop.close()

    async def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on this thread, and wait for it on the caller's event loop."""
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(coroutine, self.loop))

    @property
    def is_paused(self) -> bool:
        """Whether `pause` was called without `resume`."""
        return self._gate is not None

    def pause(self) -> None:
        """Stop the thread after the callback that it executes now. Idempotent."""
        if self._gate is None:
            self._gate = Event()
            self.loop.call_soon_threadsafe(self._gate.wait)

    def resume(self) -> None:
        """Continue a paused thread. Idempotent."""
        if self._gate is not None:
            self._gate.set()
            self._gate = None

    def close(self) -> None:
        """End the thread; no task may run on it any more."""
        self.resume()
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
