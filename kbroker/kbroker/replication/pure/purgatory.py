"""Delayed operations: requests that wait for acknowledgements or data, each with a deadline.

Each operation watches some keys, such as the partitions of its request. It is completed exactly
once: when a change of one of these keys fulfils its condition, or at its deadline. One heap holds
all deadlines, so that an operation needs no timer and no task. Source: Kafka
`DelayedOperationPurgatory`.
"""

import heapq
from collections.abc import Hashable, Sequence
from typing import Any, Protocol


class Delayed(Protocol):
    """A delayed operation."""

    def try_complete(self) -> bool:
        """Complete the operation if its condition holds. Returns whether it is complete.

        Called again after each change of a key. If it raises, the operation is removed.
        """
        ...

    def on_expired(self) -> None:
        """Complete the operation at its deadline, with the data available so far."""
        ...


class Listener(Protocol):
    """An object, such as a fetch session, that wants to know when a watched key changes."""

    def on_changed(self, key: Any) -> None:
        """Handle a change of the watched key, which is usually a partition."""
        ...


class Purgatory:
    """Delayed operations, indexed by the keys whose changes can complete them."""

    def __init__(self, max_operations: int) -> None:
        self.max_operations = max_operations
        self._watched: dict[Hashable, dict[Delayed, None]] = {}
        self._keys: dict[Delayed, Sequence[Hashable]] = {}
        self._deadlines: list[tuple[int, int, Delayed]] = []
        self._listeners: dict[Hashable, dict[Listener, None]] = {}
        self._count = 0

    def __len__(self) -> int:
        return len(self._keys)

    def __contains__(self, operation: object) -> bool:
        return operation in self._keys

    @property
    def is_full(self) -> bool:
        """Whether the limit of delayed operations is reached, so that fetches must not wait.

        A Produce request still waits, because its append cannot be undone. Produce requests are
        limited before they append instead.
        """
        return len(self._keys) >= self.max_operations

    def watch(self, operation: Delayed, keys: Sequence[Hashable], deadline_ms: int) -> bool:
        """Add an operation whose `try_complete` has just returned false.

        Returns whether its deadline is now the earliest, so that the timer must be set again.
        """
        assert operation not in self._keys
        watched = keys if len(keys) < 2 else tuple(dict.fromkeys(keys))
        self._keys[operation] = watched
        for key in watched:
            operations = self._watched.get(key)
            if operations is None:
                operations = self._watched[key] = {}
            operations[operation] = None

        self._count += 1
        heapq.heappush(self._deadlines, (deadline_ms, self._count, operation))

        # Completed operations stay in the heap, so it is rebuilt once they are the majority.
        if len(self._deadlines) > 2 * len(self._keys) + 64:
            self._deadlines = [entry for entry in self._deadlines if entry[2] in self._keys]
            heapq.heapify(self._deadlines)
        return self._deadlines[0][2] is operation

    def notify_once(self, key: Hashable, listener: Listener) -> None:
        """Call a listener at the next change of `key`. Idempotent."""
        self._listeners.setdefault(key, {})[listener] = None

    def cancel_notice(self, key: Hashable, listener: Listener) -> None:
        """Remove a listener that `notify_once` has registered for `key`. Idempotent."""
        listeners = self._listeners.get(key, {})
        listeners.pop(listener, None)
        if not listeners:
            self._listeners.pop(key, None)

    def on_changed(self, key: Hashable) -> int:
        """Complete the operations that a change of `key` allows to complete; returns how many.

        If an operation raises, the others are still tried, and then the first error is raised.
        """
        # Listeners, such as fetch sessions, have asked to be told of the next change only.
        if self._listeners:
            for listener in self._listeners.pop(key, ()):
                listener.on_changed(key)

        operations = self._watched.get(key) if self._watched else None
        if not operations:
            return 0

        count = 0
        failure: Exception | None = None
        for operation in list(operations):
            # An operation that raises counts as done, so that it cannot fail at every change.
            is_done = True
            try:
                is_done = operation.try_complete()
            except Exception as error:
                failure = failure or error
            if is_done:
                self.forget(operation)
                count += 1

        if failure is not None:
            raise failure
        return count

    def expire(self, now_ms: int) -> int:
        """Complete the operations past their deadline; returns how many. Raises as `on_changed`."""
        deadlines = self._deadlines
        count = 0
        failure: Exception | None = None
        while deadlines and deadlines[0][0] <= now_ms:
            _, _, operation = heapq.heappop(deadlines)
            if operation in self._keys:
                self.forget(operation)
                try:
                    operation.on_expired()
                except Exception as error:
                    failure = failure or error
                count += 1

        if failure is not None:
            raise failure
        return count

    def deadline_ms(self) -> int | None:
        """Return the earliest deadline, None if no operation waits."""
        deadlines = self._deadlines
        while deadlines and deadlines[0][2] not in self._keys:
            heapq.heappop(deadlines)
        return deadlines[0][0] if deadlines else None

    def forget(self, operation: Delayed) -> None:
        """Remove an operation without completing it. Idempotent."""
        for key in self._keys.pop(operation, ()):
            watched = self._watched[key]
            del watched[operation]
            if not watched:
                del self._watched[key]
