"""An object that wakes the broker's asyncio task for ZooKeeper when that task has work.

The module `controller_link` has that task. Some parts of the broker must wake the task, but are
created before it. They therefore hold this separate object instead of the task.
"""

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
