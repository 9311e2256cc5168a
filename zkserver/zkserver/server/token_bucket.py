"""Limits the rate of new connections, like ZooKeeper's `BlueThrottle` without its random part."""


class TokenBucket:
    """Allows `capacity` events at once, and `per_second` events in the long run."""

    def __init__(self, capacity: int, per_second: int, now_ms: int) -> None:
        """`capacity` 0 means unlimited."""
        self._capacity = capacity * 1000
        self._per_ms = per_second
        self._level = self._capacity
        """In thousandths of a token, so that slow rates are exact."""
        self._filled_ms = now_ms

    def take(self, now_ms: int) -> bool:
        """Take a token. Returns False if there is none."""
        if self._capacity == 0:
            return True
        gained = (now_ms - self._filled_ms) * self._per_ms
        self._filled_ms = now_ms
        self._level = min(self._capacity, self._level + gained)
        if self._level < 1000:
            return False
        self._level -= 1000
        return True
