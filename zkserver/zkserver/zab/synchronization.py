"""Decides how a leader brings a learner's log to the same state as its own (ZAB phase 2).

A learner is a follower or an observer. Each row of the table has a case (left) and what the leader
does in that case (right).

    the leader's log contains the learner's last zxid    send the records after it
    it does not, but there is a common zxid              truncate the learner's log to the last
                                                         common zxid, send the records after it
    the learner's log ends before the leader's begins    send a snapshot and the records after it

ZooKeeper calls these cases DIFF, TRUNC and SNAP. This module only decides; the class `Leader` sends
the messages. The last zxid of the learner is enough to decide, because equal zxids mean equal
histories (see the module `epoch_ends`) once the leader has ruled out a foreign history (see the
module `lineage`).
"""

from duolog_protocol.tuples import NamedTuple

from .epoch_ends import EpochEnds


class SyncPlan(NamedTuple):
    """The changes that make a learner's log equal to the leader's log."""

    truncate_to: int | None
    """The learner removes everything after this zxid; None if it must remove nothing."""
    after_zxid: int
    """The leader then sends all records of its log after this zxid."""


def plan_sync(learner_zxid: int, log: EpochEnds) -> SyncPlan | None:
    """Plan how a learner whose log ends at `learner_zxid` catches up with the leader's `log`.

    Returns None if the learner needs a snapshot.
    """
    common = log.last_common(learner_zxid)
    if common is None:
        return None
    truncate_to = common if common < learner_zxid else None
    return SyncPlan(truncate_to, after_zxid=common)
