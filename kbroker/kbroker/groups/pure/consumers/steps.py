"""Runs a long computation of a group, such as an assignment, in small portions.

The event loop serves the requests of other clients between two portions.
"""

from collections.abc import Iterator
from typing import Final

from ....coordinator.pure.timers import Timer, Timers

PORTION: Final = 2_000
"""Cost of the steps in one turn of the event loop. A unit is about a microsecond."""


class Steps:
    """Runs one job at a time. A job yields the cost of each of its steps."""

    __slots__ = ("_job", "_timer", "_timers")

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._timer = Timer(self._continue)
        self._job: Iterator[int] | None = None

    @property
    def is_running(self) -> bool:
        """Whether a job is incomplete."""
        return self._job is not None

    def run(self, job: Iterator[int]) -> None:
        """Start a job. A small one is complete when this method returns."""
        self._job = job
        self._continue()

    def abandon(self) -> None:
        """Drop the job for good."""
        self._job = None
        self._timers.discard(self._timer)

    def _continue(self) -> None:
        spent = 0
        for cost in self._job or ():
            spent += cost
            if spent >= PORTION:
                self._timers.arm(self._timer, 1)
                return
        self._job = None
