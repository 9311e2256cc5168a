"""Keeps count, sum, minimum and maximum of a metric, like ZooKeeper's `AvgMinMaxCounter`."""


class Tally:
    """Statistics of the integers added so far."""

    __slots__ = ("count", "max", "min", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0
        self.min = 0
        """Smallest value; 0 if nothing was added. The same applies to `max`."""
        self.max = 0

    def add(self, value: int, times: int = 1) -> None:
        """Add `value` `times` times."""
        self.max = max(self.max, value)
        if value < self.min or self.count == 0:
            self.min = value
        self.count += times
        self.total += value * times

    def plus(self, other: Tally) -> Tally:
        """Return the combined statistics of both."""
        both = Tally()
        for each in (self, other):
            if each.count:
                both.max = max(both.max, each.max)
                both.min = min(both.min, each.min) if both.count else each.min
                both.count += each.count
                both.total += each.total
        return both

    @property
    def average(self) -> float:
        """The mean, rounded to four decimal places; 0.0 if nothing was added."""
        return round(self.total / self.count, 4) if self.count else 0.0

    def clear(self) -> None:
        """Reset to the initial state."""
        self.count = self.total = self.min = self.max = 0
