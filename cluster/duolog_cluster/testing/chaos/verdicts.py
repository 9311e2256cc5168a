"""Decides whether a test that fails only with injected faults has found a bug in the program.

Such a failure can also mean that the test expects too much, for example no duplicates from an
at-least-once consumer. The evidence is the exception, the faults that are needed to cause it, and
their effects on the records. A failure is excused only if one of the rules here explains it. Any
other failure fails the pytest run. The module imports no server code.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from .kinds import KINDS

if TYPE_CHECKING:
    from .plan import Injected

PROGRAM: Final = "the program is wrong"
TEST: Final = "the test assumes too much"
CLIENT: Final = "a known weakness of the client"
ACCEPTED: Final = "accepted"
UNKNOWN: Final = "not known"


class ChaosVerdict(NamedTuple):
    """The result for one failure."""

    blame: str
    """One of the constants of this module."""
    cause: str
    """Names no test and no topic, so that a summary can count equal causes."""

    @property
    def is_excuse(self) -> bool:
        """Whether the failure does not fail the run, except in the strict mode."""
        return self.blame in (TEST, CLIENT, ACCEPTED)

    @property
    def is_accepted(self) -> bool:
        """Whether the failure does not even fail the strict mode."""
        return self.blame == ACCEPTED

    def __str__(self) -> str:
        return f"{self.blame}: {self.cause}"


class Effects(NamedTuple):
    """The state of the clusters at the end of a test's body."""

    seen: frozenset[str] = frozenset()
    """The kinds of findings, and these words:

    - `delivered_twice`, `uncommitted`: records that a group has received;
    - `abandoned`: a producer has not retried records that a fault kept from the log;
    - `reader_left`: a consumer has closed its connection while a fault held its records;
    - `waiting`: a fault holds a request or records of a client that is still connected;
    - `worker_ended`: a worker has failed by itself.
    """
    requests_count: int = 0
    fault_age_s: float = inf
    """Time since the last fault."""
    idle_s: float = inf
    """Time since the last fault, or since records were last sent or delivered."""

    def joined(self, other: Effects) -> Effects:
        """Return the effects in two clusters."""
        return Effects(
            self.seen | other.seen,
            self.requests_count + other.requests_count,
            min(self.fault_age_s, other.fault_age_s),
            min(self.idle_s, other.idle_s),
        )


class Failure(NamedTuple):
    """The exception of a test, or the stack of a test that hangs."""

    form: str
    """`assertion`, `timeout`, `hang` or `exception`."""
    error: str = ""
    """Name of the exception's class."""
    place: str = ""
    """File and line of the innermost frame of the test or the program."""
    is_in_program: bool = False
    """Whether that frame belongs to the program."""
    client: str = ""
    """The client library that has raised the exception, or in which the test hangs."""
    client_calls: tuple[str, ...] = ()
    """The functions of that library on the stack."""
    is_programs_error: bool = False
    """Whether the class of the exception belongs to the program."""
    test_does: frozenset[str] = frozenset()
    """What the test's own code does: `waits`, `produces`, `consumes`, `expects errors`, and `runs`
    the program in the background."""
    lacks_records: bool = False
    """Whether the failed comparison shows that the result is too short."""


_RECOVERY_SECONDS: Final = {
    **dict.fromkeys(("rebalance", "eviction", "handover", "second-member"), 15.0),
    **dict.fromkeys(("stall", "restart", "zk-leader"), 10.0),
}
"""Time after which a client with default settings has recovered from a fault."""
_USUAL_RECOVERY_SECONDS: Final = 7.0
_IDLE_SECONDS: Final = 12.0
"""A test that has been idle for longer has waited in vain."""
_NEW_SESSION_SECONDS: Final = 2.5
"""Time from the start of an expiry until a program has had the time to recover."""
_OF_GROUPS: Final = frozenset({"rebalance", "eviction", "handover", "second-member"})
_OF_DATA: Final = frozenset({"gap", "aborted", "deleted-key", "unknown-topic"})
_OF_SESSIONS: Final = ("znode-", "session")
_OF_POSITIONS: Final = ("end-offset", "positions")
_INTERNAL_ERRORS: Final = ("AssertionError", "AttributeError", "CancelledError", "KeyError")
_CONNECTION_ERRORS: Final = ("ConnectionLoss", "SessionExpired")
_LOSSES: Final = {
    "lost_records": "acknowledged records were lost, because the producer uses acks=1",
    "abandoned": "the producer gave up records, and they were never stored",
    "reordered": "a retried batch was stored behind later records; enable idempotence",
}
_DELAY: Final = ChaosVerdict(TEST, "it does not wait long enough for a delay; wait up to 30 s")
_LATEST: Final = ChaosVerdict(
    TEST, "it sends before a consumer that starts at the end has its position; wait for that"
)
_REPORTED: Final = ChaosVerdict(
    TEST, "the program passes a fault of ZooKeeper on to its caller; retry there"
)
"""Unlike Kafka's clients, ZooKeeper's leave a lost connection to their caller."""
_EXPIRED: Final = ChaosVerdict(
    TEST,
    f"it checks within {_NEW_SESSION_SECONDS} s of an expired session;"
    " if the program should recover, wait 3 s or use znode()",
)
_COMMITTED: Final = ChaosVerdict(
    PROGRAM, "a group committed records that are missing from the result"
)
_REPEATED: Final = "; if that is a bug, use chaos_strict"


def judge(failure: Failure, faults: Sequence[Injected], effects: Effects) -> ChaosVerdict:
    """Return the verdict on a failure that needs these faults."""
    kinds = {each.kind for each in faults}
    moments = {each.name.partition("@")[2].partition(".")[0] for each in faults}
    found = (
        _of_client(failure)
        or _of_exception(failure, moments)
        or _of_loss(failure, kinds, effects)
        or _of_session(failure, kinds, moments, effects)
        or _of_data(failure, kinds, effects)
        or _of_timing(failure, kinds, moments, effects)
    )
    if found is not None:
        return found
    if failure.form == "hang" and failure.is_in_program and kinds == {"gap"}:
        return ChaosVerdict(
            PROGRAM, f"it waits at {failure.place} for an offset that has no record"
        )
    if failure.form == "hang":
        return ChaosVerdict(UNKNOWN, f"the test hangs at {failure.place}")
    if "reader_left" in effects.seen and failure.form == "assertion":
        return ChaosVerdict(PROGRAM, "a consumer stopped reading while its records were delayed")
    if effects.idle_s > 2 * _IDLE_SECONDS:
        return ChaosVerdict(
            PROGRAM, "the result never arrived, although the cluster had long recovered"
        )
    return ChaosVerdict(UNKNOWN, "no delay, repeated record or other offset explains the failure")


def _of_client(failure: Failure) -> ChaosVerdict | None:
    is_stuck = failure.form in ("hang", "timeout")
    if failure.client == "aiokafka" and is_stuck and {"stop", "close"} <= {*failure.client_calls}:
        return ChaosVerdict(CLIENT, "aiokafka's stop() never ends if its last commit fails")
    if failure.client_calls and failure.error in _INTERNAL_ERRORS:
        call = failure.client_calls[0]
        return ChaosVerdict(CLIENT, f"{failure.client}'s {call}() raises {failure.error}")
    return None


def _of_exception(failure: Failure, moments: set[str]) -> ChaosVerdict | None:
    if failure.form != "exception":
        return None
    is_passed_on = failure.is_in_program and failure.error.startswith(_CONNECTION_ERRORS)
    is_caller = "runs" not in failure.test_does  # otherwise, the exception has ended the program
    if (failure.is_programs_error or is_passed_on) and is_caller and _are_of_zookeeper(moments):
        return _REPORTED
    if failure.is_in_program:
        return ChaosVerdict(PROGRAM, f"{failure.error} at {failure.place}")
    if failure.client:
        return ChaosVerdict(
            TEST, f"its own client ({failure.client}) gets an error, and does not retry"
        )
    return None


def _of_loss(failure: Failure, kinds: set[str], effects: Effects) -> ChaosVerdict | None:
    if "worker_ended" in effects.seen:
        return ChaosVerdict(PROGRAM, "a worker has ended with an error")
    for word, cause in _LOSSES.items():
        if word in effects.seen:
            if "produces" in failure.test_does:
                return ChaosVerdict(TEST, "its own producer loses or reorders records under faults")
            if failure.form != "timeout":  # otherwise, the test may have cancelled the producer
                return ChaosVerdict(PROGRAM, cause)
    if "skipped" in effects.seen and kinds & _OF_GROUPS:
        if "consumes" in failure.test_does:
            return _LATEST
        return ChaosVerdict(PROGRAM, "a group skipped records after a rebalance")
    if optional := sorted(each for each in kinds if not KINDS[each].is_default):
        return ChaosVerdict(
            PROGRAM, f"it does not survive the kind {optional[0]}, which is switched on"
        )
    return None


def _are_of_zookeeper(moments: set[str]) -> bool:
    return all(each.startswith(_OF_SESSIONS) for each in moments)


def _of_session(
    failure: Failure, kinds: set[str], moments: set[str], effects: Effects
) -> ChaosVerdict | None:
    """Explain the failure of a test that makes each call to ZooKeeper itself.

    A program that runs in the background must notice a lost session by itself.
    """
    if failure.form != "assertion" or "runs" in failure.test_does or not _are_of_zookeeper(moments):
        return None
    if effects.fault_age_s > _NEW_SESSION_SECONDS:
        return None
    if "session-expiry" in kinds:
        return _EXPIRED
    return _REPORTED if "expects errors" in failure.test_does and kinds != {"slow"} else None


def _of_data(failure: Failure, kinds: set[str], effects: Effects) -> ChaosVerdict | None:
    """Explain a failure by records that differ from those that the test expects."""
    if "aborted" in kinds and "consumes" not in failure.test_does:
        return ChaosVerdict(
            PROGRAM, "it reads aborted records; use the isolation level read_committed"
        )
    is_own_wait = failure.form == "hang" and not failure.is_in_program and bool(failure.client)
    is_prompt = failure.form != "hang" and effects.idle_s < _IDLE_SECONDS
    if "duplicates" in effects.seen and (is_prompt or kinds == {"lost-response"}):
        return ChaosVerdict(TEST, f"a producer without idempotence stored records twice{_REPEATED}")
    if "delivered_twice" in effects.seen and kinds - _OF_DATA:
        if failure.lacks_records and not effects.seen & {"uncommitted", "reader_left", "waiting"}:
            return _COMMITTED
        if is_prompt:
            return ChaosVerdict(TEST, f"a group got records twice after a rebalance{_REPEATED}")
    if not (is_prompt or is_own_wait) or kinds & _OF_GROUPS:
        return None
    if kinds & {"gap", "aborted"}:
        return ChaosVerdict(TEST, "it takes offsets for consecutive; compare the records")
    if "deleted-key" in kinds:
        return ChaosVerdict(TEST, "it expects no tombstone in a compacted topic")
    if "unknown-topic" in kinds:
        return ChaosVerdict(
            TEST, "it expects a new topic in the metadata at once; wait for the topic"
        )
    return None


def _of_timing(
    failure: Failure, kinds: set[str], moments: set[str], effects: Effects
) -> ChaosVerdict | None:
    """Explain a failure by a test that has ended before the program could recover."""
    has_limit = failure.form == "timeout" or "waits" in failure.test_does
    recovery_s = max(_RECOVERY_SECONDS.get(each, _USUAL_RECOVERY_SECONDS) for each in kinds)
    if failure.form == "hang" or effects.fault_age_s > recovery_s:
        is_late_start = "slow" in kinds and moments <= {"metadata", *_OF_POSITIONS}
        is_tests = has_limit or "consumes" in failure.test_does
        return _LATEST if is_late_start and is_tests else None
    if failure.form == "timeout" or "waiting" in effects.seen:
        return _DELAY
    if "session-expiry" in kinds:
        return None
    if kinds & _OF_GROUPS and not effects.seen & {"uncommitted", "reader_left"}:
        return _COMMITTED
    return _DELAY if has_limit else None
