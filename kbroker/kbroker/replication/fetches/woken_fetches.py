"""Answers the waiting Fetch requests whose partitions have changed.

It does so at the end of the current turn of the event loop, so that one response covers all changes
of that turn.
"""

from collections.abc import Callable

from ..pure.purgatory import Purgatory
from ..replica_manager import ReplicaManager


class WokenFetches:
    """Collects the waiting fetches whose partitions have changed, to answer them together."""

    def __init__(self, replicas: ReplicaManager, purgatory: Purgatory) -> None:
        self._replicas = replicas
        self._purgatory = purgatory
        self._keys: dict[object, None] = {}
        self.afterwards: list[Callable[[], None]] | None = None
        """Callbacks to run once all woken fetches are answered; None outside that step."""

    def add(self, keys: dict[object, None]) -> None:
        """Try to answer these fetches at the end of this turn of the event loop."""
        is_first = not self._keys
        self._keys.update(keys)
        if is_first:
            self._replicas.defer(self._answer)

    def _answer(self) -> None:
        keys = self._keys
        self._keys = {}
        afterwards: list[Callable[[], None]] = []
        self.afterwards = afterwards
        try:
            for key in keys:
                self._purgatory.on_changed(key)
        finally:
            self.afterwards = None
            for callback in afterwards:
                callback()
