"""Holds the offsets that open transactions have committed, until a transaction marker arrives.

A commit marker makes them effective, and an abort marker discards them. If two records in
`__consumer_offsets` have the same key, the later one in the log wins, no matter whose transaction
commits first. This matches compaction, which also keeps the later record.

Source: Kafka `GroupMetadata.completePendingTxnOffsetCommit`.
"""

from collections.abc import Iterator


class PendingValues[K, V]:
    """Values of open transactions. The methods must be called in the order of the log."""

    __slots__ = ("_keys", "_open_counts", "_values")

    def __init__(self) -> None:
        self._keys: dict[int, dict[K, None]] = {}
        """The keys that each producer id has written in its open transaction."""
        self._open_counts: dict[K, int] = {}
        """Number of open transactions that have written each key."""
        self._values: dict[K, dict[int, V]] = {}
        """The values that can still take effect, by key and producer id, oldest first."""

    def __bool__(self) -> bool:
        return bool(self._keys)

    def __iter__(self) -> Iterator[tuple[int, K, V]]:
        """Yield producer id, key and value of the records that can still take effect."""
        for key, values in self._values.items():
            for producer_id, value in values.items():
                yield producer_id, key, value

    def is_open(self, key: K) -> bool:
        """Return whether an open transaction has written a key, even if it was superseded since."""
        return key in self._open_counts

    def add(self, producer_id: int, key: K, value: V) -> bool:
        """Add a record of a transaction. Returns whether its key is new in the transaction."""
        values = self._values.setdefault(key, {})
        values.pop(producer_id, None)
        values[producer_id] = value
        keys = self._keys.setdefault(producer_id, {})
        is_new = key not in keys
        keys[key] = None
        if is_new:
            self._open_counts[key] = self._open_counts.get(key, 0) + 1
        return is_new

    def supersede(self, key: K) -> None:
        """Discard the values of a key, because a record outside of transactions follows them."""
        self._values.pop(key, None)

    def delete(self, key: K) -> int:
        """Remove a key from all transactions. Returns the number of transactions that had it."""
        self.supersede(key)
        for keys in self._keys.values():
            keys.pop(key, None)
        return self._open_counts.pop(key, 0)

    def end(self, producer_id: int, is_committed: bool) -> tuple[list[K], dict[K, V]]:
        """End a transaction. Returns all its keys, and the values that take effect."""
        keys = list(self._keys.pop(producer_id, ()))
        committed: dict[K, V] = {}
        for key in keys:
            if others_count := self._open_counts.pop(key) - 1:
                self._open_counts[key] = others_count

            values = self._values.get(key)
            if values is None or producer_id not in values:
                continue
            if is_committed:
                committed[key] = values[producer_id]
                while (oldest := next(iter(values))) != producer_id:
                    del values[oldest]
            del values[producer_id]
            if not values:
                del self._values[key]
        return keys, committed
