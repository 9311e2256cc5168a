"""Keeps the failures of records until the program has seen them, or a call has raised them.

A failure is seen once the program awaits the record's future, or asks it for its result or its
exception. A cancelled future, as after the timeout of `wait_for`, can't report anything.

The *caller* of a record is the task, thread or handler that has sent it. An unseen failure is
raised by the next `flush`, with all that are waiting at that time, and again by its caller's.
"""

import copy
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakSet

from duolog_protocol.errors import Error

from ..brokers.pure.handler_sends import HandlerSends
from ..locks import call_locked


def _reference_count(futures: list[Any], index: int) -> int:
    return sys.getrefcount(futures[index])


_DROPPED_COUNT: Final = _reference_count([object()], 0)
_ENDED_HANDLERS: Final = HandlerSends()
"""Stands for the handlers that have failed, whose records no other handler is blamed for."""
_ENDED_HANDLERS.is_watched = False
given_up: Final = WeakSet[Any]()
"""Cancelled futures of `send_and_wait`, which has raised for their records itself."""


def is_dropped(future: Any) -> bool:
    """Return whether this entry of a batch's futures can't report a failure."""
    return future is None or (future.cancelled() and future not in given_up)


def is_unseen(future: Any) -> bool:
    """Return whether nobody has asked a failed future for its result or its exception."""
    return bool(future._log_traceback)


class _Tally:
    """A number of failed records, with the error of the first one."""

    def __init__(self) -> None:
        self._first_error: Error | None = None
        self._are_definite = True
        self.count = 0

    def add(self, error: Error, count: int) -> None:
        if count:
            self._first_error = self._first_error or error
            self._are_definite &= error.definite
            self.count += count

    def merge(self, other: _Tally) -> None:
        self._first_error = self._first_error or other._first_error
        self._are_definite &= other._are_definite
        self.count += other.count

    def error(self) -> Error | None:
        """Return one error for all these records."""
        first, count = self._first_error, self.count
        if first is None:
            return None
        error = copy.copy(first)
        counted = "1 record has failed" if count == 1 else f"{count} records have failed, the first"
        error.args = (f"{counted} with: {first}",)
        vars(error).update(definite=self._are_definite, failed_count=count)
        error.__cause__ = first.__cause__
        return error


class _Failures:
    """The failed records of one caller. The program may still look at some of their futures."""

    def __init__(self) -> None:
        self._counted = _Tally()
        self._batches: list[tuple[Error, list[Any]]] = []

    @property
    def batch_count(self) -> int:
        return len(self._batches)

    def add(self, error: Error, futures: list[Any], dropped_count: int) -> None:
        self._counted.add(error, dropped_count)
        self._batches.append((error, futures))

    def merge(self, other: _Failures) -> None:
        self._counted.merge(other._counted)
        self._batches += other._batches

    def prune(self, *, is_last: bool = False) -> None:
        """Forget the futures that the program has seen. `is_last` turns the others into a count.

        So does the lack of any other reference. That only saves memory in a long outage, because
        such a future would stay unseen anyway.
        """
        batches = self._batches
        self._batches = []
        for error, futures in batches:
            kept = []
            for index in range(len(futures)):  # a loop variable would be another reference
                if not is_unseen(futures[index]):
                    continue
                if is_last or _reference_count(futures, index) == _DROPPED_COUNT:
                    futures[index].exception()  # or asyncio would log it too
                    self._counted.add(error, 1)
                else:
                    kept.append(futures[index])
            if kept:
                self._batches.append((error, kept))

    def tally(self, *, is_last: bool = False) -> _Tally:
        """Count the records whose failures are unseen now."""
        self.prune(is_last=is_last)
        tally = _Tally()
        tally.merge(self._counted)
        for error, futures in self._batches:
            tally.add(error, len(futures))
        return tally


class _Flush:
    """A running call of `flush` or `stop`."""

    def __init__(self, caller: Any) -> None:
        self.caller = caller
        self.heard = _Tally()
        """The failures of other callers that this call raises."""

    def ignores(self, caller: Any) -> bool:
        """A handler must not fail for another one's record, which would make it a dead letter."""
        are_handlers = isinstance(caller, HandlerSends) and isinstance(self.caller, HandlerSends)
        return are_handlers and caller is not self.caller


class UnseenFailures:
    """The unseen failures of one producer. Any thread may call its methods."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._unraised: dict[Any, _Failures] = {}
        """The failures that no call has raised, by caller. None stands for the ended tasks."""
        self._owed: dict[Any, _Failures] = {}
        """The failures that only another caller's `flush` has raised."""
        self._flushes: list[_Flush] = []
        self._credit_count = 0
        """Number of batches that may be added before the next `_prune`."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy that of an unstarted producer. A lock cannot be copied."""
        return UnseenFailures, ()

    @property
    def has_unraised(self) -> bool:
        """True if records have failed since the last `flush`, seen or not."""
        return bool(self._unraised)

    def add(self, caller: Any, error: Error, futures: list[Any], dropped_count: int) -> None:
        """Note a caller's records in a failed batch: their futures, and how many have none."""
        call_locked(self._lock, self._add, caller, error, futures, dropped_count)

    def _add(self, caller: Any, error: Error, futures: list[Any], dropped_count: int) -> None:
        self._credit_count -= 1
        if self._credit_count < 0:
            self._prune()
        self._unraised.setdefault(caller, _Failures()).add(error, futures, dropped_count)

    def _prune(self) -> None:
        # An ended task goes first, because its result may be the future.
        for caller in list(self._unraised):
            heir = _ENDED_HANDLERS if isinstance(caller, HandlerSends) else None
            if caller is not heir and caller.done():
                self._unraised.setdefault(heir, _Failures()).merge(self._unraised.pop(caller))

        self._credit_count = 0
        for caller, failures in list(self._unraised.items()):
            if failures.tally().count:
                self._credit_count += failures.batch_count + 1
            else:
                del self._unraised[caller]

    def take_own(self, caller: Any) -> Error | None:
        """Return one error for the unseen failures of a caller, and forget them."""
        return call_locked(self._lock, self._take_own, caller).error()

    def _take_own(self, caller: Any) -> _Tally:
        own = self._owed.pop(caller, _Failures())
        own.merge(self._unraised.pop(caller, _Failures()))
        return own.tally(is_last=True)

    def take_last(self) -> Error | None:
        """Return what `stop` would raise, for a process that has no caller left."""
        with self._running(object()) as flush:
            return call_locked(self._lock, self._take, flush, True)

    def _take(self, flush: _Flush, is_last: bool) -> Error | None:
        """Return the error that a `flush` raises. `is_last` is for the one of `stop`."""
        for caller, failures in list(self._unraised.items()):
            if flush.ignores(caller) and not is_last:
                continue
            del self._unraised[caller]
            tally = failures.tally()
            if not tally.count:
                continue
            self._owed.setdefault(caller, _Failures()).merge(failures)

            # The other calls have waited for these records too, perhaps for a task that has ended.
            for other in self._flushes:
                if other.caller is not caller and (other is flush or not other.ignores(caller)):
                    other.heard.merge(tally)

        raised = self._owed.pop(flush.caller, _Failures()).tally(is_last=True)
        raised.merge(flush.heard)

        for caller, failures in list(self._owed.items()):
            has_ended = caller is None or caller.done()
            failures.prune(is_last=is_last or has_ended)
            if has_ended:
                del self._owed[caller]
        return raised.error()

    @contextmanager
    def _running(self, caller: Any) -> Iterator[_Flush]:
        flush = _Flush(caller)
        try:
            call_locked(self._lock, self._flushes.append, flush)
            yield flush
        finally:
            if flush in self._flushes:  # a signal's exception may have come first
                call_locked(self._lock, self._flushes.remove, flush)

    @contextmanager
    def flushing(self, caller: Any) -> Iterator[None]:
        """Raise the unseen failures after the block, which flushes the producer."""
        with self._running(caller) as flush:
            yield
            if error := call_locked(self._lock, self._take, flush, False):
                raise error

    @contextmanager
    def stopping(self, caller: Any, in_flight: BaseException | None = None) -> Iterator[None]:
        """Raise the unseen failures after the block, which stops the producer.

        They become a note on the block's exception, or on `in_flight`, which is leaving the
        producer's `with` block. A successful exit is replaced.
        """
        if isinstance(in_flight, SystemExit) and not in_flight.code:
            in_flight = None
        with self._running(caller) as flush:
            try:
                yield
            except BaseException as other:
                in_flight = other
                raise
            finally:
                error = call_locked(self._lock, self._take, flush, True)
                if error is not None and in_flight is not None:
                    in_flight.add_note(f"In the producer, {error}")
                elif error is not None:
                    raise error
