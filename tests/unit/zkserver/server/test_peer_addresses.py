"""The address of another server: from the list of members, or from the server itself."""

from zkserver.server.peer_addresses import PeerAddresses

OLD, NEW, OTHER = ("a", 1), ("b", 2), ("c", 3)


def test_address_in_the_members_is_preferred() -> None:
    found = PeerAddresses({1: OLD})
    found.add_reported(1, NEW)
    found.add_reported(2, OTHER)
    assert (found.of(1), found.of(2), found.of(3)) == (OLD, OTHER, None)
    assert 1 in found and 2 not in found


def test_other_address_is_used_after_a_failure() -> None:
    found = PeerAddresses({1: OLD})
    found.failed(1, OLD)
    assert found.of(1) == OLD, "there is no other address"
    found.add_reported(1, NEW)
    found.failed(1, OLD)
    assert found.of(1) == NEW
    found.failed(1, OLD)
    assert found.of(1) == NEW, "the late failure of an earlier attempt must be ignored"
    found.failed(1, NEW)
    assert found.of(1) == OLD


def test_changed_members_are_preferred_again() -> None:
    found = PeerAddresses({1: OLD, 2: OLD})
    found.add_reported(1, NEW)
    found.failed(1, OLD)
    assert found.set_members({1: OTHER, 3: NEW}) == {1, 3}
    assert (found.of(1), found.of(2)) == (OTHER, OLD)
    assert found.set_members({1: OTHER}) == set()
