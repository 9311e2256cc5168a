"""The effects of faults that the brokers can see, ordered by their harm.

The module imports no server code.
"""

from enum import Enum, IntEnum
from math import inf
from typing import NamedTuple


class Harm(IntEnum):
    """The `effect` of an entry in the baseline. A delay harms no record."""

    NONE = 0
    DUPLICATES = 1
    REORDERING = 2
    CRASH = 3
    LOSS = 4


class Effect(Enum):
    """One observation, the worst first. A finding of the same name counts as this effect."""

    ABANDONED = Harm.LOSS, "a producer gave up records, and they were never stored"
    LOST_RECORDS = Harm.LOSS, "acknowledged records were lost, because the producer uses acks=1"
    SKIPPED = Harm.LOSS, "a group skipped records"
    WORKER_ENDED = Harm.CRASH, "a worker ended with an error"
    REORDERED = Harm.REORDERING, "a retried batch was stored behind later records"
    DUPLICATES = Harm.DUPLICATES, "a producer without idempotence stored records twice"
    DELIVERED_TWICE = Harm.DUPLICATES, "a group got records twice"
    UNSTORED = Harm.NONE, "records were not stored yet when the test ended"
    READER_LEFT = Harm.NONE, "a consumer left before it had all records"
    WAITING = Harm.NONE, "a client still waited for a response when the test ended"
    UNCOMMITTED = Harm.NONE, "a group had not committed all records that it got"

    def __init__(self, harm: Harm, text: str) -> None:
        self.harm = harm
        self.text = text


class Effects(NamedTuple):
    """The state of a cluster since it got its seed."""

    seen: frozenset[Effect] = frozenset()
    requests_count: int = 0
    fault_age_s: float = inf
    """Time since the last fault."""
