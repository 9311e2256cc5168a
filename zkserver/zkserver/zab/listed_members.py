"""Decides when a changed list of servers in the settings changes the members of the ensemble.

The members are stored in the replicated log, and only that list decides who votes. A different list
in the settings files is a request for a change. The leader carries it out with Raft's joint
consensus, once a quorum of the old voters and a quorum of the new voters have that same list in
their settings.

Such a change leaves the version of the ensemble's configuration at 0. A client's `reconfig` request
sets a version other than 0, and from then on the lists in the settings are ignored.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress

from .members import Member, parse_config, parse_members, require_possible
from .membership import Membership
from .quorum import Quorums

Roles = frozenset[tuple[int, bool]]
"""(server id, whether it votes) of all members."""


def roles_of(members: Iterable[Member]) -> Roles:
    """Return the ids and roles, without the addresses."""
    return frozenset((each.server_id, each.is_voter) for each in members)


def agreed_members(
    current: tuple[Member, ...], lists: Mapping[int, bytes]
) -> tuple[Member, ...] | None:
    """Return the members to which the leader must change, or None.

    `lists`: the members in the settings of each synced server, as in `/zookeeper/config`.
    """
    groups: dict[Roles, dict[int, tuple[Member, ...]]] = {}
    for server_id, data in sorted(lists.items()):
        with suppress(ValueError):  # an earlier release sends no list
            members = parse_config(data)[0]
            groups.setdefault(roles_of(members), {})[server_id] = members
    for roles, agreeing in groups.items():
        voters = _voters(roles)
        if voters and Quorums(_voters(roles_of(current)), voters).has_quorum(agreeing.keys()):
            lines = [str(_line_of(each, current, agreeing, voters)) for each in roles]
            with suppress(ValueError):  # two members share an address until more files agree
                wanted = parse_members(lines)
                require_possible(wanted)
                return None if wanted == current else wanted
    return None


def _line_of(
    role: tuple[int, bool],
    current: tuple[Member, ...],
    lists: Mapping[int, tuple[Member, ...]],
    voters: frozenset[int],
) -> Member:
    """Return the addresses to show for a member. Only a quorum replaces those in the log."""
    lines = {
        server_id: next(each for each in members if each.server_id == role[0])
        for server_id, members in lists.items()
    }
    usual = Counter(lines.values()).most_common(1)[0][0]
    if Quorums(voters).has_quorum({server_id for server_id in lines if lines[server_id] == usual}):
        return usual
    known = next((each for each in current if each.server_id == role[0]), usual)
    return known._replace(is_voter=role[1])


def is_pending(membership: Membership, listed: tuple[Member, ...]) -> bool:
    """Return whether the settings ask for other ids or roles than the log has."""
    if membership.is_reconfigured or not membership.members or not listed:
        return False
    return roles_of(listed) != roles_of(membership.members)


def unsafe_change(membership: Membership, listed: tuple[Member, ...]) -> str | None:
    """Return why a rolling restart cannot lead to the members of the settings, or None."""
    if not is_pending(membership, listed) or membership.is_joint:
        return None
    voters = _voters(roles_of(listed))
    if not membership.quorums.has_quorum({each.server_id for each in listed}):
        return "keeps no quorum of the present voters"
    if Quorums(voters).has_quorum(voters - membership.ids):
        return "has so many new voters that they could elect a leader without the data"
    return None


def _voters(roles: Roles) -> frozenset[int]:
    return frozenset(server_id for server_id, is_voter in roles if is_voter)
