"""Tracks a leader's proposals: which servers have them on disk, and which are committed.

Commits follow the order of the zxids. Acknowledgements are counted only for proposals of the
leader's own epoch. The records of older epochs are committed together, when a quorum adopts the
leader's history. An acknowledgement covers all earlier zxids, because logs are written in order.

Source: Zab (DSN 2011), phase 3.
"""

from collections import deque

from ..wire.quorum_messages import Proposal
from .quorum import Quorums


class Broadcast:
    """Tracks which of a leader's proposals a quorum has acknowledged, during one epoch."""

    def __init__(self, history_zxid: int) -> None:
        """Start an epoch whose inherited history ends at `history_zxid`."""
        self._durable: dict[int, int] = {}
        """Server id -> last zxid on that server's disk. Includes servers without a vote."""
        self.proposed_zxid = history_zxid
        """The last zxid proposed; before the first proposal, the end of the inherited history."""
        self.committed_zxid = 0
        """The last committed zxid; 0 until a quorum has acknowledged NEWLEADER."""
        self._history_zxid = history_zxid
        self._in_flight: deque[Proposal] = deque()
        """Proposals that are not on the leader's disk yet. Learners that join get these from memory
        and the others from the log."""

    def propose(self, proposal: Proposal) -> None:
        """Add the next proposal. The leader logs it as well."""
        assert proposal.first_zxid > self.proposed_zxid, (proposal.first_zxid, self.proposed_zxid)
        self.proposed_zxid = proposal.last_zxid
        self._in_flight.append(proposal)

    def on_logged(self, zxid: int) -> None:
        """Forget the proposals up to `zxid`, which can now be read from the leader's disk."""
        while self._in_flight and self._in_flight[0].last_zxid <= zxid:
            self._in_flight.popleft()

    def in_flight_after(self, zxid: int) -> list[Proposal]:
        """Return the proposals after `zxid` that are not on the leader's disk yet."""
        proposals = []
        for proposal in self._in_flight:
            if proposal.first_zxid > zxid:
                proposals.append(proposal)
            elif proposal.last_zxid > zxid:
                rest = proposal.records[zxid - proposal.first_zxid + 1 :]
                proposals.append(Proposal(zxid + 1, proposal.last_zxid, rest))
        return proposals

    def acknowledge(self, server_id: int, zxid: int) -> None:
        """Record that a server has everything up to `zxid` on disk."""
        assert zxid <= self.proposed_zxid, (f"{zxid:#x}", f"{self.proposed_zxid:#x}")
        self._durable[server_id] = max(zxid, self._durable.get(server_id, 0))

    def commit_history(self) -> None:
        """Commit the records of earlier epochs, once a quorum has acknowledged NEWLEADER."""
        self.committed_zxid = max(self.committed_zxid, self._history_zxid)

    def advance(self, quorums: Quorums) -> bool:
        """Commit what a quorum has on disk. Returns whether `committed_zxid` has changed."""
        zxid = quorums.committed_zxid(self._durable)
        if zxid <= max(self.committed_zxid, self._history_zxid):
            return False
        self.committed_zxid = zxid
        return True
