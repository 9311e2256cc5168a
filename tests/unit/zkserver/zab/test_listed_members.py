"""The members in the settings replace those in the log only if two quorums agree."""

import pytest

from zkserver.wire.quorum_messages import Notification, PeerState, Vote
from zkserver.zab.election import NO_VOTE, Looking
from zkserver.zab.listed_members import agreed_members, is_pending, unsafe_change
from zkserver.zab.members import Member, config_data
from zkserver.zab.membership import Membership, membership_of
from zkserver.zab.peer_config import PeerConfig


def members(ids, host="a"):
    return tuple([Member(int(each), f"{host}{each}", 2888) for each in ids])


def agreed(old, **files):
    """`_123="45"` means that servers 4 and 5 list the members 1, 2 and 3."""
    lists = {int(x): config_data(members(ids[1:]), 0) for ids in files for x in files[ids]}
    return agreed_members(members(old), lists)


def test_members_change_only_if_old_and_new_quorums_configure_the_same_server_list():
    assert agreed("123", _123="23", _12345="145") is None
    assert agreed("123", _123="3", _12345="12") is None
    assert agreed("123", _123="3", _12345="124") == members("12345")
    assert agreed("12345", _123="12", _12345="345") is None
    assert agreed("12345", _123="123", _12345="45") == members("123")
    assert agreed("123", _123="123") is None


def test_an_address_changes_only_if_a_quorum_has_it_in_its_server_list():
    old, new = config_data(members("123"), 0), config_data(members("123", "b"), 0)
    assert agreed_members(members("123"), {1: new, 2: old, 3: b""}) is None
    assert agreed_members(members("123"), {1: new, 2: old, 3: new}) == members("123", "b")


@pytest.mark.parametrize(
    ("new", "problem"),
    [
        ("12345", None),
        ("124", None),
        ("12", None),
        ("145", "does not keep a quorum"),
        ("1234567", "so many"),
    ],
)
def test_a_server_list_is_unsafe_if_it_drops_a_quorum_or_adds_a_majority_of_voters(new, problem):
    found = unsafe_change(membership_of(members("123")), members(new))
    assert found is None if problem is None else problem in found


def test_the_configured_server_list_is_ignored_after_a_reconfig():
    reconfigured = membership_of(members("123"), version=7)
    assert not is_pending(reconfigured, members("145"))
    assert unsafe_change(reconfigured, members("145")) is None


@pytest.mark.parametrize("hears_old_member", [False, True])
def test_empty_servers_elect_no_leader_once_they_hear_from_an_existing_ensemble(hears_old_member):
    config = PeerConfig(5, frozenset((1, 4, 5)), first_election_wait_ms=1000, initialize=True)
    own = Vote(0, 0, 5)
    looking = Looking(config, Membership(config.voters), 0, own, 1, 0, may_lead=True)
    looking.start()
    looking.on_notification(4, Notification(PeerState.LOOKING, own, 1), 0)
    looking.on_timer(900)
    if hears_old_member:
        looking.on_notification(1, Notification(PeerState.FOLLOWING, Vote(1, 0, 2), 3, True), 900)
    looking.on_timer(2000)
    assert (looking.decision() is None) == hears_old_member


def test_an_empty_join_only_server_does_not_vote_but_follows_the_elected_leader():
    config = PeerConfig(5, frozenset((1, 4, 5)), join_only=True)
    looking = Looking(config, Membership(config.voters), 0, Vote(0, 0, 5), 1, 0, may_lead=True)
    looking.start()
    for sender_id, vote in ((4, Vote(0, 0, 4)), (1, Vote(1, 9, 1))):
        looking.on_notification(sender_id, Notification(PeerState.LOOKING, vote, 1), 0)
    looking.on_timer(60_000)
    assert (looking.vote, looking.decision()) == (NO_VOTE, None)
    looking.on_notification(1, Notification(PeerState.LEADING, Vote(2, 9, 1), 3, True), 60_000)
    assert looking.decision().leader_id == 1


@pytest.mark.parametrize(
    ("accepted", "current", "votes"), [(2, 2, True), (0, 0, True), (2, 0, False)]
)
def test_a_server_with_join_only_set_abstains_until_it_has_a_complete_log(accepted, current, votes):
    config, own = PeerConfig(5, frozenset((1, 4, 5)), join_only=True), Vote(current, 9, 5)
    looking = Looking(config, Membership(config.voters), accepted, own, 1, 0, may_lead=True)
    assert looking.vote == (own if votes else NO_VOTE)
