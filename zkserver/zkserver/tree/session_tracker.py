"""Sessions and their expiry.

The sessions themselves are replicated. This module keeps the time at which each was last active,
which is local to one server. Deadlines are rounded up to the next tick: touching a session is then
one comparison, and expiry reads one bucket instead of a heap (ZooKeeper `SessionTrackerImpl`,
`ExpiryQueue`).

A session never expires because the server itself was stopped or overloaded. The server calls
`look_at_clock` every half tick. If a call is late by more than a quarter of a tick, the server
could not receive anything in that time, so all deadlines become later by the delay. A shorter delay
cannot harm a healthy client, which sends something every third of its timeout.

Only a leader or a standalone server calls `take_expired`, for the sessions of all servers. A
learner tracks the sessions of its own clients, and reports to the leader which of them were active
(`take_active`).
"""

import hmac
from typing import Any, Final

from duolog_protocol.zk.zk_messages import PASSWORD_BYTES

CLOCK_CHECKS_PER_TICK: Final = 2


class Session:
    """One session."""

    __slots__ = (
        "bucket_ms",
        "closing",
        "connection",
        "ephemeral_bytes",
        "ephemerals",
        "opened_timeout_ms",
        "session_id",
        "timeout_ms",
    )

    def __init__(self, session_id: int, timeout_ms: int) -> None:
        self.session_id = session_id
        """The zxid of its CreateSession: unique in the ensemble without a clock. A session imported
        from ZooKeeper keeps its id. The id is negative if a server without a leader has created the
        session."""
        self.opened_timeout_ms = timeout_ms
        """Timeout negotiated at creation; replicated, and stored in snapshots."""
        self.timeout_ms = timeout_ms
        """Timeout negotiated by the latest connection; local to this server. The deadline depends
        on this one."""
        self.ephemerals: dict[str, None] = {}
        """Paths of its ephemeral nodes in order of creation."""
        self.ephemeral_bytes = 0
        """Bytes that these paths add to the log record of its CloseSession, which has a maximum
        size."""
        self.connection: Any = None
        """The client's connection to this server, or None. Not used in this module."""
        self.closing = False
        """Whether its CloseSession is outstanding, so that the leader accepts no further request of
        the session. Always false on a learner."""
        self.bucket_ms = 0
        """Deadline in ms, a multiple of the tick; 0 if the tracker does not track the session."""


def session_password(secret: bytes, session_id: int) -> bytes:
    """Return the password that a client needs to reconnect to a session on any server.

    It is an HMAC of the id under `secret`, which is part of the replicated state.
    """
    raw = session_id.to_bytes(8, "big", signed=True)
    return hmac.digest(secret, raw, "sha256")[:PASSWORD_BYTES]


class SessionTracker:
    """Deadlines of sessions, in monotonic ms."""

    def __init__(self, tick_ms: int) -> None:
        self.tick_ms = tick_ms
        self._buckets: dict[int, dict[int, Session]] = {}
        self.check_ms = 0
        """Time of the next `look_at_clock`; 0 if none is due. Always 0 on a learner."""
        self._slack_ms = max(1, tick_ms // 4)
        """Maximum delay of `look_at_clock` that leaves the deadlines unchanged."""
        self._interval_ms = max(1, tick_ms // CLOCK_CHECKS_PER_TICK)
        self._active: dict[int, None] | None = None
        """On a learner: ids of the sessions whose deadline has moved since the last report to the
        leader. None on any other server."""

    def touch(self, session: Session, now_ms: int) -> None:
        """Extend the deadline of a session that was just active; start tracking it if necessary."""
        tick = self.tick_ms
        bucket_ms = ((now_ms + session.timeout_ms) // tick + 1) * tick
        if session.bucket_ms < bucket_ms:
            self._move(session, bucket_ms)
            if self.check_ms == 0 and self._active is None:
                self.check_ms = now_ms + self._interval_ms

    def renegotiate(self, session: Session, timeout_ms: int, now_ms: int) -> None:
        """Apply the timeout that a new connection of the session has negotiated. The deadline may
        become earlier."""
        session.timeout_ms = timeout_ms
        self.forget(session)
        self.touch(session, now_ms)

    def begin_term(self, *, follows: bool) -> None:
        """Stop tracking all sessions, because the role of this server changes. A new leader then
        calls `touch` for every session.

        `follows`: this server is now a learner and reports active sessions.
        """
        for bucket in self._buckets.values():
            for session in bucket.values():
                session.bucket_ms = 0
        self._buckets.clear()
        self.check_ms = 0
        self._active = {} if follows else None

    def take_active(self) -> tuple[int, ...]:
        """Return the ids of the sessions whose deadline has moved since the last call.

        Deadlines are multiples of the tick, so a session is reported about once a tick, however
        much it sends.
        """
        active = tuple(self._active or ())
        if active:
            self._active = {}
        return active

    def forget(self, session: Session) -> None:
        """Stop tracking a session that is closed or about to be closed."""
        if session.bucket_ms:
            bucket = self._buckets[session.bucket_ms]
            del bucket[session.session_id]
            if not bucket:
                del self._buckets[session.bucket_ms]
            session.bucket_ms = 0

    def deadline_ms(self) -> int | None:
        """Return the time of the next `look_at_clock`, or None if no session is tracked. Not for
        learners."""
        return self.check_ms if self._buckets else None

    def look_at_clock(self, now_ms: int) -> int:
        """Extend all deadlines if this call is late.

        The core calls this before it processes an event at or after `check_ms`, and so before
        `take_expired`. Returns the delay in ms, or 0 if the deadlines are unchanged. The extension
        is the delay rounded up to whole ticks.
        """
        check_ms = self.check_ms
        if now_ms < check_ms or check_ms == 0:
            return 0
        self.check_ms = now_ms + self._interval_ms if self._buckets else 0
        lost_ms = now_ms - check_ms
        if lost_ms <= self._slack_ms:
            return 0
        self._extend_all(lost_ms)
        return lost_ms

    def take_expired(self, now_ms: int, max_count: int) -> list[Session]:
        """Stop tracking and return sessions whose deadline has passed, at most `max_count`. The
        caller must close them."""
        expired: list[Session] = []
        for bucket_ms in sorted(bucket for bucket in self._buckets if bucket <= now_ms):
            bucket = self._buckets[bucket_ms]
            for session in list(bucket.values())[: max_count - len(expired)]:
                self.forget(session)
                expired.append(session)
            if len(expired) == max_count:
                self.check_ms = now_ms  # expire the rest in the next step, after waiting events
                break
        return expired

    def tracked_count(self) -> int:
        """Return the number of tracked sessions. For tests."""
        return sum(map(len, self._buckets.values()))

    def _move(self, session: Session, bucket_ms: int) -> None:
        self.forget(session)
        session.bucket_ms = bucket_ms
        bucket = self._buckets.get(bucket_ms)
        if bucket is None:
            bucket = self._buckets[bucket_ms] = {}
        bucket[session.session_id] = session
        if self._active is not None:
            self._active[session.session_id] = None

    def _extend_all(self, lost_ms: int) -> None:
        shift_ms = -(-lost_ms // self.tick_ms) * self.tick_ms
        buckets, self._buckets = self._buckets, {}
        for bucket_ms, bucket in buckets.items():
            for session in bucket.values():
                session.bucket_ms = bucket_ms + shift_ms
            self._buckets[bucket_ms + shift_ms] = bucket
