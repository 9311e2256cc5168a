"""Tells apart histories that use the same zxids for different transactions.

ZAB assumes that a quorum never forgets its promises. If a majority starts with empty or restored
directories, or a directory comes from another ensemble, an epoch's number can be used twice. So
each epoch also has an id: a hash of its first record, which contains the leader's clock and a
random number. Two logs that agree on the id of an epoch agree on everything before that epoch, and
on all of its zxids that both have. Source: the replication id of Redis (PSYNC).

A history is *foreign* if it isn't a prefix of the leader's, apart from an uncommitted tail. An id
can be unknown, because earlier releases don't keep it when they purge the log. A missing id never
makes a history foreign.
"""

from collections.abc import Iterable
from hashlib import blake2b

from duolog_protocol.types import epoch_of

from ..wire.quorum_messages import MAX_EPOCH_STARTS, EpochStart, HistoryProof


def epoch_id_of(content: bytes) -> int:
    """Return the 63-bit id of an epoch, given its first record or an imported state's digest."""
    return int.from_bytes(blake2b(content, digest_size=8).digest(), "big") >> 1


class Lineage:
    """The ids (hashes) of a log's most recent epochs, including those that were purged from it."""

    def __init__(self, starts: Iterable[EpochStart] = ()) -> None:
        self.starts = tuple(starts)[-MAX_EPOCH_STARTS:]
        """The number, id and preceding zxid of each epoch, ascending and without a gap. The last
        entry, if any, is the epoch in which the log ends."""

    def begin_epoch(self, previous_zxid: int, zxid: int, record: bytes) -> None:
        """Add a new epoch, whose id is the hash of its first record, `record`."""
        start = EpochStart(epoch_of(zxid), epoch_id_of(record), previous_zxid)
        self.starts = (*self.starts, start)[-MAX_EPOCH_STARTS:]

    def up_to(self, zxid: int) -> Lineage:
        """Return the epoch ids that remain when the log is truncated to `zxid`.

        The result is empty if the id of the epoch of `zxid` is unknown.
        """
        starts = [start for start in self.starts if start.epoch <= epoch_of(zxid)]
        is_known = zxid and starts and starts[-1].epoch == epoch_of(zxid)
        return Lineage(starts if is_known else ())

    def is_foreign(self, proof: HistoryProof, last_zxid: int, leader_epoch: int) -> bool:
        """Return whether a learner's log, summarized in `proof`, conflicts with the leader's.

        The leader's log ends at `last_zxid`. The caller must have confirmed that no quorum had
        accepted an epoch after `leader_epoch` when the learner sent `proof`. Otherwise the learner
        may simply have followed a newer leader.
        """
        if proof.current_epoch > leader_epoch:
            return True

        common_zxid = self._last_common(proof.last_zxid, last_zxid)
        if common_zxid is None:
            return False

        # A leader has every committed record, and every record of its own epoch.
        if common_zxid < proof.committed_zxid:
            return True
        if common_zxid < proof.last_zxid and epoch_of(proof.last_zxid) >= leader_epoch:
            return True

        # A leader may lack the learner's last epoch, but then both logs are equal before it.
        common_epoch = epoch_of(common_zxid)
        later = [start for start in proof.epochs if start.epoch > common_epoch]
        if later and later[-1].previous_zxid != common_zxid:
            return True

        both = (*self.starts, *proof.epochs)
        return len({start.epoch_id for start in both if start.epoch == common_epoch}) > 1

    def _last_common(self, zxid: int, last_zxid: int) -> int | None:
        """Return the last zxid of this history that is at most `zxid`; None if it is unknown."""
        ends = [*(start.previous_zxid for start in self.starts), last_zxid]
        earlier = [end for end in ends if epoch_of(end) <= epoch_of(zxid)]
        return min(earlier[-1], zxid) if earlier else None
