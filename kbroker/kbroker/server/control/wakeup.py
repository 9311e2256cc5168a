"""A signal that wakes the broker's task for ZooKeeper (`controller_link`) when it has work.

The signal is a separate object so that parts which are created before that task can hold it.
"""

from __future__ import annotations

import asyncio


class Wakeup:
    """The reasons for which the control task has work."""

    def __init__(self) -> None:
        self.has_work = asyncio.Event()
        self.is_round_due = True

    def for_round(self) -> None:
        """Make the control task read the changed znodes and apply them."""
        self.is_round_due = True
        self.has_work.set()
