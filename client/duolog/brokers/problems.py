"""Logs and remembers the errors after which a client keeps retrying in the background.

No call raises these errors, so a program would not notice them otherwise. The client's method
`health()` reports the remembered errors.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from duolog_protocol.errors import Error

LOG: Final = logging.getLogger("duolog")
WARN_AFTER_MS: Final = 5_000
"""Duration after which a failure is a problem. A change of leaders takes less."""
USUAL_BACKOFF_MS: Final = 1_000
"""WARN_AFTER_MS leaves room for HEALTHY_RETRY_COUNT retries with up to this delay."""
HEALTHY_RETRY_COUNT: Final = 4
"""Number of retries that a healthy cluster can need, for example to create a topic."""
_STEP_MS: Final = 1_000


class AwakeTimer:
    """A timer that leaves out the time in which the program blocks its event loop.

    No response can be read in that time, so the servers must not be blamed for it. The timer runs
    in steps, and a block of any length uses up only one of them.
    """

    def __init__(self, delay_ms: int, callback: Callable[[], object] = bool) -> None:
        self._left_ms = delay_ms
        self._callback = callback
        self._schedule()

    @property
    def has_expired(self) -> bool:
        """True once the whole delay has passed."""
        return self._left_ms <= 0

    def cancel(self) -> None:
        """Stop the timer. Idempotent."""
        self._handle.cancel()

    def _schedule(self) -> None:
        seconds = min(self._left_ms, _STEP_MS) / 1000
        self._handle: asyncio.TimerHandle = asyncio.get_running_loop().call_later(
            seconds, self._step
        )

    def _step(self) -> None:
        self._left_ms -= _STEP_MS
        if self.has_expired:
            self._callback()
        else:
            self._schedule()


class FailureLog:
    """Logs one line when a subject has failed for WARN_AFTER_MS, and one when it has recovered."""

    def __init__(self, client_id: str, *, quiet_ms: int, backoff_ms: int) -> None:
        """A subject has also recovered after `quiet_ms` without a failure.

        `backoff_ms` is the client's first delay before a retry; a long one postpones the warnings.
        """
        self._client_id = client_id
        self._retries_ms = HEALTHY_RETRY_COUNT * max(backoff_ms - USUAL_BACKOFF_MS, 0)
        self._quiet_ms = quiet_ms
        self._failing: dict[object, tuple[AwakeTimer, asyncio.TimerHandle]] = {}
        """For each subject, the timer that its first failure started, and that of its recovery."""
        self.lasting: dict[object, Error] = {}
        """The last error of each subject that was logged."""
        self._late_counts = Counter[object]()
        """Number of the long waits for each subject."""

    def log(self, level: int, text: str, error: BaseException | None = None) -> None:
        """Log a line with the client's id, and with the traceback of `error`."""
        LOG.log(level, "%s: %s", self._client_id, text, exc_info=error)

    def on_failure(
        self, subject: object, error: Error, *, next_ms: int = 0, at_once: bool = False
    ) -> None:
        """Record a failed attempt. `next_ms` is the maximum duration of the next one.

        With `at_once`, the error needs a change of settings, and is logged without a delay.
        """
        if subject in self._failing:
            patience, timer = self._failing[subject]
            timer.cancel()
        else:
            patience = AwakeTimer(WARN_AFTER_MS + self._retries_ms)
        quiet_s = (self._quiet_ms + next_ms) / 1000
        timer = asyncio.get_running_loop().call_later(quiet_s, self.on_success, subject)
        self._failing[subject] = patience, timer

        if at_once or patience.has_expired:
            known, self.lasting[subject] = self.lasting.get(subject), error
            if known is None or (at_once and type(known) is not type(error)):
                self.log(logging.WARNING, f"{error}; retrying")

    @contextmanager
    def waiting(
        self, subject: object, limit_ms: float, explain: Callable[[], str], *, grace_ms: int = 0
    ) -> Iterator[None]:
        """Log `explain()` if the block takes WARN_AFTER_MS, once for all blocks of a subject.

        A block whose `limit_ms` ends by then raises its own error instead. Nothing is logged
        during a lasting problem either, because that problem is the likely cause, or if the
        explanation is empty.
        """
        after_ms = WARN_AFTER_MS + self._retries_ms + grace_ms
        is_late = False

        def warn() -> None:
            nonlocal is_late
            if limit_ms <= after_ms or self.lasting or not (text := explain()):
                return
            is_late = True
            self._late_counts[subject] += 1
            if self._late_counts[subject] == 1:
                self.log(logging.WARNING, text)

        timer = AwakeTimer(after_ms, warn)
        try:
            yield
        finally:
            timer.cancel()
            if is_late:
                self._late_counts -= Counter([subject])

    def on_success(self, subject: object) -> None:
        """Record that a subject no longer fails."""
        if subject in self._failing:
            for timer in self._failing.pop(subject):
                timer.cancel()
            if subject in self.lasting:
                self.log(logging.INFO, f"recovered from: {self.lasting.pop(subject)}")

    def close(self) -> None:
        """Forget all problems without a log line."""
        self.lasting.clear()
        for subject in list(self._failing):
            self.on_success(subject)
