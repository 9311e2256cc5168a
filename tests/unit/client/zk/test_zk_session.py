"""The pure part of a session: hosts, deadlines and states."""

import random

import pytest

from duolog.zk.pure.session import Hosts, Session, SessionState, parse_hosts
from duolog_protocol.errors import ConfigError
from duolog_protocol.zk.zk_messages import ConnectResponse

ACCEPTED = ConnectResponse(9_000, 77, b"p" * 16, False, 1)


def session(hosts: str = "a:1,b:2,c:3") -> Session:
    return Session(parse_hosts(hosts), 10_000, random.Random(1))


@pytest.mark.parametrize(
    ("text", "addresses", "chroot"),
    [
        ("h", (("h", 2181),), ""),
        ("h:1", (("h", 1),), ""),
        ("a:1, b:2", (("a", 1), ("b", 2)), ""),
        ("h:1/", (("h", 1),), ""),
        ("h:1/x/y", (("h", 1),), "/x/y"),
        ("[::1]:5/x", (("::1", 5),), "/x"),
        ("[::1]", (("::1", 2181),), ""),
    ],
)
def test_parse_hosts_accepts_ports_and_a_chroot(
    text: str, addresses: tuple[tuple[str, int], ...], chroot: str
) -> None:
    assert parse_hosts(text) == Hosts(addresses, chroot)


@pytest.mark.parametrize("text", ["", ":1", "h:", "h:x", "h:0", "h:65536", "a,,b", "/x"])
def test_parse_hosts_rejects_invalid_addresses(text: str) -> None:
    with pytest.raises(ConfigError, match="must be HOST"):
        parse_hosts(text)


@pytest.mark.parametrize("text", ["h/a//b", "h/a/../b", "h/a\x00"])
def test_parse_hosts_rejects_an_invalid_chroot(text: str) -> None:
    with pytest.raises(ConfigError, match="chroot: path"):
        parse_hosts(text)


def test_every_server_is_tried_once_before_the_first_delay() -> None:
    found = session()
    assert {found.next_address() for _ in range(3)} == {("a", 1), ("b", 2), ("c", 3)}
    assert [found.retry_delay_ms() for _ in range(2)] == [0, 0]
    delays = [found.retry_delay_ms() for _ in range(40)]
    assert 0 < delays[0] <= 12
    assert max(delays) <= 1_200


def test_deadlines_for_pings_and_silent_servers() -> None:
    found = session()
    assert found.on_connected(ACCEPTED, 1_000)
    assert found.on_usable()
    assert not found.must_ping(3_999)
    assert found.must_ping(4_000)
    assert found.next_check_ms() == 4_000
    found.on_sent(4_000)
    assert not found.is_silent(6_999)
    assert found.is_silent(7_000)
    found.on_received(4_001)
    assert not found.is_silent(7_000)


def test_a_suspended_session_is_lost_after_four_thirds_of_the_timeout() -> None:
    found = session()
    found.on_connected(ACCEPTED, 1_000)
    found.on_usable()
    assert found.on_disconnected(2_000)
    assert found.state is SessionState.SUSPENDED
    assert not found.on_disconnected(2_000)
    assert not found.counts_as_lost(12_999)
    assert found.counts_as_lost(13_000)
    assert found.on_expired()
    assert found.state is SessionState.LOST
    assert found.connect_request().session_id == 0


def test_a_reconnect_requests_the_same_session_with_the_last_zxid() -> None:
    found = session()
    found.on_connected(ACCEPTED, 1_000)
    found.on_usable()
    found.on_reply(55)
    found.on_reply(54)
    found.on_disconnected(2_000)
    request = found.connect_request()
    assert (request.session_id, request.password, request.last_zxid_seen) == (77, b"p" * 16, 55)
    assert not found.on_connected(ACCEPTED, 3_000)
    assert found.state is SessionState.SUSPENDED
    assert found.on_usable()
    assert not found.counts_as_lost(10**9)


def test_a_connection_that_never_became_usable_does_not_reset_the_deadline() -> None:
    found = session()
    found.on_connected(ACCEPTED, 1_000)
    found.on_usable()
    found.on_disconnected(2_000)
    found.on_connected(ACCEPTED, 12_000)
    assert not found.on_disconnected(12_500)
    assert found.counts_as_lost(13_000)


def test_the_reconnect_delay_grows_after_short_connections() -> None:
    found = session()
    for _ in range(2):
        assert found.reconnect_delay_ms() == 0
        found.on_connected(ACCEPTED, 1_000)
        found.on_usable()
        found.on_disconnected(1_001)
    delays = []
    for _ in range(12):
        delays.append(found.reconnect_delay_ms())
        found.on_connected(ACCEPTED, 1_000)
        found.on_usable()
        found.on_disconnected(1_001)
    assert 8 <= delays[0] <= 12
    assert 800 <= delays[-1] <= 1_200
    found.on_connected(ACCEPTED, 1_000)
    found.on_usable()
    found.on_disconnected(2_000)
    assert found.reconnect_delay_ms() == 0


def test_resume_zxid_advances_only_after_complete_transactions() -> None:
    found = session()
    found.on_reply(5)
    found.on_event(9)
    assert (found.resume_zxid, found.last_zxid_seen) == (8, 9)
    found.on_replayed_event(20)
    assert (found.resume_zxid, found.last_zxid_seen) == (8, 20)
    found.on_reply(12)
    assert (found.resume_zxid, found.last_zxid_seen) == (12, 20)


def test_a_rejected_credential_ends_the_session() -> None:
    found = session()
    found.on_connected(ACCEPTED, 1_000)
    found.on_usable()
    assert found.on_auth_failed()
    assert not found.on_auth_failed()
    assert found.state is SessionState.AUTH_FAILED
    assert found.connect_request().session_id == 0


def test_the_zxid_is_omitted_only_after_all_servers_have_kept_refusing_a_lost_session() -> None:
    refused = Session(parse_hosts("a:1,b:1"), 6000, random.Random(1), (7, bytes(16)))
    refused.on_reply(50)

    def zxid_after(hosts: str, now_ms: int, *, is_behind: bool = True) -> int:
        for host in hosts:
            refused.on_attempt_failed((host, 1), now_ms, is_behind=is_behind)
        return refused.connect_request().last_zxid_seen

    assert [zxid_after("ab", 0), zxid_after("ab", 5000)] == [50, 50]
    refused.on_expired()
    assert [zxid_after("ab", 6000), zxid_after("b", 7000, is_behind=False)] == [50, 50]
    assert [zxid_after("a", 8000), zxid_after("a", 20_000)] == [50, 50]
    assert [zxid_after("b", 20_000), zxid_after("a", 22_999), zxid_after("b", 23_000)] == [
        50,
        50,
        0,
    ]
    assert zxid_after("a", 23_001) == 50  # the zxid was not the reason
