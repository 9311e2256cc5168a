"""The members of the ensemble and its feature level, as the records of the log define them.

A change of the members takes two log records of the kind MEMBERS, a joint one and a final one. The
table shows whose votes count after each:

    MEMBERS joint   once it is appended, a quorum of the old voters and a quorum of the new
                    voters must both agree
    MEMBERS final   logged once the joint record is committed; from its append on, only the new
                    voters count

This is joint consensus (Raft, section 6): a server uses the last MEMBERS record in its log, whether
it is committed or not, and truncation restores the previous one. So two disjoint quorums never
exist. If the log has no MEMBERS record, the members are those in the settings.

A server that the final record removes may still have to lead, as long as that record is not known
to be committed. It may be the only server that has the record (Ongaro, Raft dissertation, section
4.2.2).

A log record of the kind LEVEL means that all members support the kinds of transactions of a newer
release (a feature level). Only after that record may the leader log such transactions.
"""

from collections.abc import Sequence

from duolog_protocol.errors import DecodeError

from ..wire.txns import TxnKind, decode_txn, is_of_the_ensemble
from .members import Member, parse_config
from .quorum import Quorums


class Membership:
    """The voters and observers of the ensemble at one point in the log. Immutable."""

    __slots__ = ("ids", "is_joint", "is_reconfigured", "members", "observers", "quorums", "voters")

    def __init__(
        self,
        voters: frozenset[int],
        observers: frozenset[int] = frozenset(),
        old_voters: frozenset[int] | None = None,
        members: tuple[Member, ...] = (),
        version: int = 0,
    ) -> None:
        """`old_voters` is given only during a reconfiguration, which needs their majority too.

        `members` has the servers' addresses, if they are known.
        """
        self.voters = voters
        """Ids of the voters; during a reconfiguration, those of the new configuration."""
        self.observers = observers
        self.is_joint = old_voters is not None
        self.members = members
        self.is_reconfigured = version != 0
        """Whether a client has called reconfig, after which the configured server list is
        ignored."""
        self.quorums = Quorums(voters) if old_voters is None else Quorums(old_voters, voters)
        self.ids = self.quorums.voters | observers
        """Ids of all members, including those that are being removed."""

    def others(self, server_id: int) -> tuple[int, ...]:
        """Return the ids of all other servers, ascending."""
        return tuple(sorted(self.ids - {server_id}))

    def has_voter(self, server_id: int) -> bool:
        """Return whether a server votes, including one that is being removed."""
        return server_id in self.quorums.voters


def membership_of(
    members: Sequence[Member], old_voters: frozenset[int] | None = None, version: int = 0
) -> Membership:
    """Return the membership that consists of these members."""
    voters = frozenset(member.server_id for member in members if member.is_voter)
    observers = frozenset(member.server_id for member in members if not member.is_voter)
    return Membership(voters, observers, old_voters, tuple(members), version)


class Memberships:
    """The ensemble's successive configurations, as the records of one log define them."""

    def __init__(self, base: Membership, level: int = 0) -> None:
        """`base` and `level` are the members and the feature level before the log's first record.

        The feature level says which kinds of transactions all members support.
        """
        self._levels: list[tuple[int, int]] = [(-1, level)]
        """(zxid, level) of each LEVEL record, ascending."""
        self._entries: list[tuple[int, Membership]] = [(-1, base)]
        """(zxid, membership) of each change, ascending. The first entry is the base."""
        self._records: list[tuple[int, bool, bytes]] = []
        """(zxid, is joint, members as text) of each MEMBERS record, for `rebased` to replay."""

    @property
    def current(self) -> Membership:
        """The membership at the end of the log."""
        return self._entries[-1][1]

    @property
    def level(self) -> int:
        """The feature level at the end of the log."""
        return self._levels[-1][1]

    @property
    def since_zxid(self) -> int:
        """Zxid of the current membership's record; -1 if it is from the settings or a snapshot."""
        return self._entries[-1][0]

    def may_lead(self, server_id: int, committed_zxid: int) -> bool:
        """Return whether a server may be elected."""
        if self.current.has_voter(server_id):
            return True

        # Until its removal is committed, a former voter may be the only server with that record.
        if len(self._entries) == 1 or self.since_zxid <= committed_zxid:
            return False
        previous = self._entries[-2][1]
        # The settings alone do not make a server a voter: it may have been about to join.
        return bool(previous.members) and previous.has_voter(server_id)

    def on_appended(self, first_zxid: int, records: Sequence[bytes]) -> bool:
        """Apply the changes of members and feature level among newly appended records.

        Returns whether the membership has changed. Raises DecodeError.
        """
        changed = False
        for zxid, record in enumerate(records, first_zxid):
            if not is_of_the_ensemble(record):
                continue
            match decode_txn(record).body:
                case (TxnKind.LEVEL, level):
                    self._levels.append((zxid, level))
                case (TxnKind.MEMBERS, is_joint, data):
                    self._add(zxid, bool(is_joint), data)
                    changed = True
        return changed

    def _add(self, zxid: int, is_joint: bool, data: bytes) -> None:
        members, version = _parsed(data)
        old_voters = self.current.voters if is_joint else None
        self._entries.append((zxid, membership_of(members, old_voters, version)))
        self._records.append((zxid, is_joint, data))

    def truncate_to(self, zxid: int) -> bool:
        """Undo the reconfigurations logged after `zxid`. Returns whether there were any."""
        old_count = len(self._entries)
        while self._entries[-1][0] > zxid:
            self._entries.pop()
            self._records.pop()
        while self._levels[-1][0] > zxid:
            self._levels.pop()
        return len(self._entries) != old_count

    def clear(self, base: Membership) -> None:
        """Start over for an empty log, with the members `base` and feature level 0."""
        self._levels = [(-1, 0)]
        self._entries = [(-1, base)]
        self._records = []

    def rebased(self, zxid: int, base: Membership | None, level: int) -> Memberships:
        """Return the memberships after a snapshot has replaced everything up to `zxid`.

        `base` and `level` are the members (None if not listed) and the feature level in the
        snapshot. Reconfigurations logged after `zxid` are applied again on top of `base`, because
        each takes its old voters from the membership before it.
        """
        rebased = Memberships(base or self._entries[0][1], level)
        rebased._levels += [entry for entry in self._levels if entry[0] > zxid]
        for record_zxid, is_joint, data in self._records:
            if record_zxid > zxid:
                rebased._add(record_zxid, is_joint, data)
        return rebased


def _parsed(data: bytes) -> tuple[tuple[Member, ...], int]:
    try:
        return parse_config(data)
    except ValueError as error:
        raise DecodeError(f"the members in a log record are invalid: {error}") from error
