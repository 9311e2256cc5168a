"""The session of a ZooKeeper client: its state, its deadlines and the choice of the server.

The module does no I/O, and the caller passes the time in as `now_ms`. Each row of the table has a
change of the state and its cause. A client without a session is in the state LOST. The timeout is
the session timeout.

    LOST        -> CONNECTED   a server accepted the session, or opened a new one
    CONNECTED   -> SUSPENDED   the connection ended, or the server was silent for 2/3 of the timeout
    SUSPENDED   -> CONNECTED   a server accepted the same session on a new connection
    SUSPENDED   -> LOST        a server reported that the session has expired, or no server was
                               reached for 4/3 of the timeout (ZOOKEEPER-4508)
    any         -> AUTH_FAILED the server rejected a credential; this state is final

Source: ZooKeeper's `ClientCnxn`; the names of the states are kazoo's.
"""

import random
from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from duolog_protocol.addresses import parse_address
from duolog_protocol.errors import ConfigError
from duolog_protocol.zk.paths import path_problem
from duolog_protocol.zk.zk_messages import PASSWORD_BYTES, ConnectRequest, ConnectResponse

from ...backoff import Backoff

DEFAULT_PORT: Final = 2181
RECONNECT_FIRST_MS: Final = 10
RECONNECT_LAST_MS: Final = 1_000
STABLE_MS: Final = 1_000
"""If a connection ends after at least this time, the next attempt starts without a delay."""
REFUSED_MS: Final = 3_000
"""Time for which all servers must refuse the zxid of a lost session, before it is given up."""


class SessionState(Enum):
    """State of the session, as far as the client knows."""

    CONNECTED = "connected"
    SUSPENDED = "suspended"
    """The connection is lost; the session may still exist."""
    LOST = "lost"
    """There is no session. Its ephemeral znodes and watches are deleted."""
    AUTH_FAILED = "auth_failed"
    """The server rejected a credential. The client cannot be used any more."""


class Hosts(NamedTuple):
    """Addresses of the servers, and the path that is the root for the client."""

    addresses: tuple[tuple[str, int], ...]
    chroot: str


def parse_hosts(given: str | Sequence[str]) -> Hosts:
    """Parse `HOST[:PORT][,HOST[:PORT]...][/chroot]`, or a list of such texts.

    In a list, the chroot is the last element or the end of it. Raises ConfigError.
    """
    if isinstance(given, str):
        text = given
    elif isinstance(given, list | tuple) and all(isinstance(each, str) for each in given):
        text = ",".join(given).replace(",/", "/")
    else:
        raise ConfigError("hosts", given, "must be a text or a list of texts")

    servers, slash, rest = text.partition("/")
    chroot = slash + rest.rstrip("/")
    problem = path_problem(chroot) if chroot else None
    if problem is not None:
        raise ConfigError("hosts", text, f"chroot: {problem}")

    try:
        addresses = [parse_address(each, DEFAULT_PORT) for each in servers.split(",")]
    except ValueError:
        raise ConfigError("hosts", text, "must be HOST[:PORT][,HOST[:PORT]...][/chroot]") from None
    return Hosts(tuple(addresses), "" if chroot == "/" else chroot)


class Session:
    """State and deadlines of one client's session."""

    def __init__(
        self,
        hosts: Hosts,
        timeout_ms: int,
        rng: random.Random,
        client_id: tuple[int, bytes] | None = None,
    ) -> None:
        assert timeout_ms > 0, timeout_ms
        self.state = SessionState.LOST
        self.requested_timeout_ms = timeout_ms
        self.timeout_ms = timeout_ms
        """Session timeout that the server has chosen."""
        self.session_id, self.password = client_id or (0, bytes(PASSWORD_BYTES))
        self.last_zxid_seen = 0
        self.resume_zxid = 0
        """All events up to this zxid were received. After a reconnect the server resumes here.
        Never greater than `last_zxid_seen`."""
        self._addresses = list(hosts.addresses)
        rng.shuffle(self._addresses)
        self._next = 0
        self._failures = 0
        self._backoff = Backoff(RECONNECT_FIRST_MS, RECONNECT_LAST_MS, rng)
        self._connected_ms = 0
        self._short_lived = 0
        """Number of consecutive connections that ended within STABLE_MS."""
        self._last_received_ms = 0
        self._last_sent_ms = 0
        self._lost_at_ms: int | None = None
        """Deadline after which a suspended session counts as lost, in monotonic ms."""
        self._refused_since_ms: dict[tuple[str, int], int] = {}
        """The servers that refuse `last_zxid_seen` since the session was lost."""
        self.omits_zxid = False
        """The next attempt names no zxid, so a server that has lost its data accepts it."""
        self.omitted_zxid = 0
        """The zxid that a successful attempt has left out, until `on_server_zxid`."""
        self.has_begun_anew = False
        """The server of such an attempt has lacked that zxid, so zxids have gone back."""

    @property
    def server_count(self) -> int:
        """Number of different addresses of servers."""
        return len({*self._addresses})

    # ---- connecting ----------------------------------------------------------------------------

    def next_address(self) -> tuple[str, int]:
        """Return the next server to try."""
        address = self._addresses[self._next % len(self._addresses)]
        self._next += 1
        return address

    def connect_timeout_ms(self) -> int:
        """Return how long a server may take to accept the session."""
        return max(self.timeout_ms // len(self._addresses), 100)

    def retry_delay_ms(self) -> int:
        """Return the delay after a failed attempt; 0 until every server was tried once."""
        self._failures += 1
        rounds = self._failures // len(self._addresses)
        return self._backoff.delay_ms(rounds) if rounds else 0

    def reconnect_delay_ms(self) -> int:
        """Return the delay after the end of a connection: 0, unless several in a row were short.

        Two clients with the same session would otherwise take it from each other without pause.
        """
        count = self._short_lived - 1
        return self._backoff.delay_ms(count) if count > 0 else 0

    def on_attempt_failed(self, address: tuple[str, int], now_ms: int, *, is_behind: bool) -> None:
        """Record a failed attempt. `is_behind`: the server seems to lack `last_zxid_seen`.

        ZooKeeper refuses such a client as it refuses all clients during an election. So the zxid is
        forgotten only when a server accepts the one attempt without it.
        """
        refused = self._refused_since_ms
        if self.omits_zxid or self.session_id or not is_behind:
            refused.clear()
            self.omits_zxid = False
            return
        refused.setdefault(address, now_ms)
        if len(refused) == self.server_count:
            self.omits_zxid = now_ms - max(refused.values()) >= REFUSED_MS

    def on_server_zxid(self, zxid: int) -> bool:
        """Return whether a server lacks `omitted_zxid`. Its `zxid` includes the new session.

        Otherwise the refusals had another reason, which has ended just before the last attempt.
        """
        has_lost_data = zxid <= self.omitted_zxid
        self.has_begun_anew |= has_lost_data
        self.omitted_zxid = 0
        return has_lost_data

    def connect_request(self) -> ConnectRequest:
        """Return the request for the session."""
        zxid = 0 if self.omits_zxid else self.last_zxid_seen
        return ConnectRequest(
            zxid, self.requested_timeout_ms, self.session_id, self.password, False
        )

    def on_connected(self, response: ConnectResponse, now_ms: int) -> bool:
        """Store the session that a server has accepted. Returns whether it is a new one."""
        if self.omits_zxid:
            self.omitted_zxid = self.last_zxid_seen
            self.last_zxid_seen = self.resume_zxid = 0
            self.omits_zxid = False
        self._refused_since_ms.clear()
        is_new = response.session_id != self.session_id
        self.session_id = response.session_id
        self.password = response.password
        self.timeout_ms = response.timeout_ms
        self._connected_ms = self._last_received_ms = self._last_sent_ms = now_ms
        return is_new

    def on_usable(self) -> bool:
        """Record that all watches are registered. Returns whether the state has changed."""
        was, self.state = self.state, SessionState.CONNECTED
        self._failures = 0
        self._lost_at_ms = None
        return was is not SessionState.CONNECTED

    def on_disconnected(self, now_ms: int) -> bool:
        """Record the end of the connection. Returns whether this has suspended the session."""
        is_short = now_ms - self._connected_ms < STABLE_MS
        self._short_lived = self._short_lived + 1 if is_short else 0
        if self.state is not SessionState.CONNECTED:
            return False
        self.state = SessionState.SUSPENDED
        self._lost_at_ms = max(self._last_received_ms + 4 * self.timeout_ms // 3, now_ms)
        return True

    def on_expired(self) -> bool:
        """Record that the session has expired. Returns whether this was unknown.

        The next connection opens a new session.
        """
        was = self.state
        self.state = SessionState.LOST
        had_session = self.session_id != 0
        self.session_id, self.password = 0, bytes(PASSWORD_BYTES)
        self._lost_at_ms = None
        return was is not SessionState.LOST or had_session

    def on_auth_failed(self) -> bool:
        """Record that the server rejected a credential. Returns whether the state has changed."""
        was, self.state = self.state, SessionState.AUTH_FAILED
        self.session_id, self.password = 0, bytes(PASSWORD_BYTES)
        self._lost_at_ms = None
        return was is not SessionState.AUTH_FAILED

    def counts_as_lost(self, now_ms: int) -> bool:
        """Return whether a suspended session now counts as lost."""
        return self._lost_at_ms is not None and now_ms >= self._lost_at_ms

    # ---- connected -----------------------------------------------------------------------------

    def on_received(self, now_ms: int) -> None:
        """Record that the server has sent something."""
        self._last_received_ms = now_ms

    def on_sent(self, now_ms: int) -> None:
        """Record that the client has sent something."""
        self._last_sent_ms = now_ms

    def on_reply(self, zxid: int) -> None:
        """Record the zxid of a response. All events up to it were received before."""
        if zxid > self.resume_zxid:
            self.resume_zxid = zxid
            self.last_zxid_seen = max(self.last_zxid_seen, zxid)

    def on_event(self, zxid: int) -> None:
        """Record an event. Other events of the same transaction may follow."""
        self.last_zxid_seen = max(self.last_zxid_seen, zxid)
        self.resume_zxid = max(self.resume_zxid, zxid - 1)

    def on_replayed_event(self, zxid: int) -> None:
        """Record an event of the past. Earlier events may still be missing."""
        self.last_zxid_seen = max(self.last_zxid_seen, zxid)

    def must_ping(self, now_ms: int) -> bool:
        """Return whether a ping is due."""
        return now_ms - self._last_sent_ms >= self.timeout_ms // 3

    def is_silent(self, now_ms: int) -> bool:
        """Return whether the server was silent for so long that the client must try another one."""
        return now_ms - self._last_received_ms >= 2 * self.timeout_ms // 3

    def next_check_ms(self) -> int:
        """Return the time in ms at which `must_ping` or `is_silent` may change."""
        return min(
            self._last_sent_ms + self.timeout_ms // 3,
            self._last_received_ms + 2 * self.timeout_ms // 3,
        )
