"""Describes which zxids a log contains, by keeping only the last zxid of each epoch.

Within an epoch, the zxids in a log are contiguous and begin at counter 0. So the last zxid of each
epoch is enough to know whether a log contains a zxid. A leader uses this to find the point up to
which a learner's log agrees with its own.

The same zxid in two logs means the same record, and the same records before it:

- An epoch has at most one leader, because a quorum promises it to only one server. The leader uses
  each zxid once, and after a restart it never continues an epoch that it has led.
- A learner logs the records of an epoch in order, after the whole history that the leader had at
  the start of the epoch. So its log is a prefix of the leader's log (Zab, DSN 2011: agreement and
  local primary order; Raft: log matching property).

So the last zxid of a learner describes its whole log, and `last_common` returns the last zxid that
the learner shares with the current leader.

The current leader may have no record of the learner's last epoch, which an earlier leader led.
`last_common` then returns the last zxid that the current leader has before that epoch. The learner
has this zxid too, for the following reason. The earlier leader logged nothing in its epoch until a
quorum had adopted the epoch, and with it that leader's history (Zab's broadcast phase begins after
its synchronization phase). Any two quorums overlap, so every later leader has that history too.
Before that epoch, the current leader and the learner therefore have the same records.

All this assumes that no quorum has lost its disks. The module `lineage` checks that assumption.

ZooKeeper compares a learner's last zxid with the last 500 committed proposals and sends a snapshot
to learners that are further behind. This server can send any part of its log, and can truncate a
learner's log across epochs. Source: Kafka's `LeaderEpochFileCache` (KIP-101).
"""

from bisect import bisect_left
from collections.abc import Iterable

from duolog_protocol.types import counter_of, epoch_of

from .lineage import Lineage


class EpochEnds:
    """The zxids of one log: everything after `first_zxid_before`, up to `last_zxid`."""

    def __init__(self, first_zxid_before: int, lineage: Lineage | None = None) -> None:
        """Create an empty log that begins after this zxid: the zxid of a snapshot, or 0."""
        assert first_zxid_before >= 0, first_zxid_before
        self.first_zxid_before = first_zxid_before
        """The zxid before the first record. `holds` counts it as part of the log."""
        self._ends: list[int] = [first_zxid_before]
        """Last zxid of each epoch, ascending. The first entry belongs to the epoch of
        `first_zxid_before` and is at least that zxid. The other epochs are complete from counter 0
        on."""
        self.lineage = lineage or Lineage()
        """A hash that identifies each recent epoch. The caller adds it when it appends the epoch's
        first record."""

    @property
    def last_zxid(self) -> int:
        """The last zxid in the log, or `first_zxid_before` if the log is empty."""
        return self._ends[-1]

    def follows(self, first_zxid: int) -> bool:
        """Return whether a record with this zxid may be appended next."""
        last_zxid = self._ends[-1]
        if epoch_of(first_zxid) == epoch_of(last_zxid):
            return first_zxid == last_zxid + 1
        return first_zxid > last_zxid and counter_of(first_zxid) == 0

    def append(self, first_zxid: int, last_zxid: int) -> None:
        """Add the zxids of new records of one epoch. Both ends are inclusive."""
        assert self.follows(first_zxid), f"{first_zxid:#x} after {self.last_zxid:#x}"
        assert first_zxid <= last_zxid, f"{first_zxid:#x} to {last_zxid:#x}"
        epoch = epoch_of(first_zxid)
        assert epoch == epoch_of(last_zxid), f"{first_zxid:#x} to {last_zxid:#x}"
        if epoch == epoch_of(self._ends[-1]):
            self._ends[-1] = last_zxid
        else:
            self._ends.append(last_zxid)

    def with_history(self, first_zxid_before: int, zxids: Iterable[int]) -> EpochEnds:
        """Return a copy that also covers older records: `zxids`, which follow `first_zxid_before`.

        Returns this object unchanged if there is a gap in or after `zxids`. A learner that lacks
        those older records then needs a snapshot.
        """
        extended = EpochEnds(first_zxid_before)
        for zxid in zxids:
            if not extended.follows(zxid):
                return self
            extended.append(zxid, zxid)
        if extended.last_zxid != self.first_zxid_before:
            return self

        # The older records end in this log's first epoch, so that epoch's entry is replaced.
        extended._ends[-1:] = self._ends
        return extended

    def with_lineage(self, lineage: Lineage) -> EpochEnds:
        """Return a copy of this zxid range with `lineage`, the hashes that identify its epochs."""
        identified = EpochEnds(self.first_zxid_before, lineage)
        identified._ends = list(self._ends)
        return identified

    def forget_before(self, zxid: int) -> None:
        """Stop tracking the zxids up to `zxid`, because a snapshot has replaced those records.

        Does nothing if the tracked zxids already begin later. That can happen because the log files
        may reach further back than this object does.
        """
        if zxid <= self.first_zxid_before:
            return
        assert self.holds(zxid), f"{zxid:#x} is not in the log"
        self.first_zxid_before = zxid
        del self._ends[: bisect_left(self._ends, zxid)]

    def truncate_to(self, zxid: int) -> None:
        """Forget the zxids after `zxid`, which must be in the log."""
        assert self.holds(zxid), f"{zxid:#x} is not in the log up to {self.last_zxid:#x}"
        del self._ends[bisect_left(self._ends, zxid) :]
        self._ends.append(zxid)
        self.lineage = self.lineage.up_to(zxid)

    def holds(self, zxid: int) -> bool:
        """Return whether `zxid` is in the log or is `first_zxid_before`."""
        return self.last_common(zxid) == zxid

    def last_common(self, zxid: int) -> int | None:
        """Return the last zxid that this log shares with another log, which ends at `zxid`.

        Returns None if the other log ends before this one begins. Then only a snapshot can help.
        """
        if zxid < self.first_zxid_before:
            return None

        position = bisect_left(self._ends, zxid)
        if position == len(self._ends):
            return self._ends[-1]

        # The first epoch is complete from `first_zxid_before` on, the others from their beginning.
        # So a zxid that is not in the log lies between two epochs.
        if epoch_of(self._ends[position]) == epoch_of(zxid):
            return zxid
        return self._ends[position - 1]
