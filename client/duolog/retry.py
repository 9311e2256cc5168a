"""`Retry`: repeats a call that fails with a retriable error.

The flags of the error classes decide what is retriable. The arguments have the meaning that they
have in kazoo's `KazooRetry`.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

from duolog_protocol.errors import Error, SessionExpiredError

from .arguments import flag
from .clock import Clock, SystemClock

_EXPONENT_LAST: Final = 64


class Retry:
    """Calls a coroutine function again while it raises retriable errors.

        await Retry(max_tries=5)(zk.create, "/a", b"data")

    After ConnectionLostError and RequestTimeoutError the server may have executed the call. `Retry`
    repeats it nevertheless, as `KazooRetry` does: a `create` can then raise NodeExistsError for the
    znode that it created itself, and a `set` can be applied twice. With `definite_only` only calls
    that were certainly not executed are repeated.

    Cancellation ends the current attempt or delay.
    """

    def __init__(
        self,
        max_tries: int | None = 1,
        delay: float = 0.1,
        backoff: float = 2,
        max_jitter: float = 0.4,
        max_delay: float = 60.0,
        ignore_expire: bool = True,
        deadline: float | None = None,
        *,
        definite_only: bool = False,
        rng: random.Random | None = None,
        clock: Clock | None = None,
    ) -> None:
        """Arguments:

        - `max_tries`: maximum number of repetitions after the first attempt; None or -1 means
          unlimited.
        - `delay`: first delay in seconds. Each further delay is `backoff` times the previous one,
          up to `max_delay` seconds.
        - `max_jitter`: each delay is shortened by a random part of it, up to this fraction (0 to
          1).
        - `ignore_expire`: repeat the call even if the session has expired.
        - `deadline`: time in seconds after which no new attempt starts; None means unlimited.
        - `definite_only`: repeat a call only if it was certainly not executed.
        - `rng`, `clock`: replace the random source and the clock, for simulations.
        """
        self.max_tries = None if max_tries == -1 else max_tries
        self.delay = delay
        self.backoff = backoff
        self.max_jitter = max(0.0, min(max_jitter, 1.0))
        self.max_delay = max_delay
        self.ignore_expire = flag("ignore_expire", ignore_expire)
        self.deadline = deadline
        self.definite_only = flag("definite_only", definite_only)
        self._rng = rng or random.Random()
        self._clock = clock or SystemClock()

    def is_retriable(self, error: Error) -> bool:
        """Return whether a call that raised `error` may be repeated."""
        if isinstance(error, SessionExpiredError):
            return self.ignore_expire
        return error.retriable and (error.definite or not self.definite_only)

    def pause_seconds(self, failed_tries: int) -> float:
        """Return the delay in seconds after this many failed attempts (1 is the first)."""
        exponent = min(failed_tries - 1, _EXPONENT_LAST)
        pause = min(self.delay * self.backoff**exponent, self.max_delay)
        return pause * (1 - self.max_jitter * self._rng.random())

    async def __call__[T](self, func: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Await `func(*args, **kwargs)` until it succeeds, and return its result.

        Raises the last error if it is not retriable, or if the attempts or the time are used up.
        """
        begin_ms = self._clock.now_ms()
        failed = 0
        while True:
            try:
                return await func(*args, **kwargs)
            except Error as error:
                if not self.is_retriable(error):
                    raise
                failed += 1
                if self.max_tries is not None and failed > self.max_tries:
                    raise
                pause = self.pause_seconds(failed)
                spent = (self._clock.now_ms() - begin_ms) / 1000
                if self.deadline is not None and spent + pause >= self.deadline:
                    raise
            await asyncio.sleep(pause)
