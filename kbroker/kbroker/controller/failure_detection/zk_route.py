"""Moves the broker's session to another zkserver quickly while the network has a fault.

A ZooKeeper client waits two thirds of its session timeout for a server that does not answer. If
that server shares the machine of a failed broker, no leader could be elected for so long. For a
time after each sign of a fault, this module therefore probes the server, and ends a connection that
receives nothing for half of `broker.session.timeout.ms`. The client then tries its next server.

The probe is a sync, because a server whose disk hangs still answers pings, but shows no changes.

The limit doubles after every third failure, so that slow servers get the time that they need.
"""

import asyncio
from typing import Any, Final

from duolog.zk.keeper import Connect
from duolog_protocol.errors import ConnectionLostError
from duolog_protocol.zk import zk_messages
from duolog_runtime.net.connection import ClientLink

from ..pure.liveness import QUIET_TICKS, TIMEOUT_TICKS

_FIRST_LIMIT_TICKS: Final = TIMEOUT_TICKS // 2
_FAILURES_PER_DOUBLING: Final = 3
_STEADY_TICKS: Final = TIMEOUT_TICKS // 2
"""Time after which answers prove a connection. One that loses large packets also works at first."""


class ZkRoute:
    """The connection of the broker's `ZkClient`. `controller.pure.liveness` defines a tick."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._link: ClientLink | None = None
        self._attempt: asyncio.Timeout | None = None
        self._progress: object = None
        self._waited_ticks = 0
        self._alert_ticks = 0
        """Remaining time in which the limit applies."""
        self._failures_count = 0
        self._answered_ticks = 0
        """Time for which a server has answered at every tick."""
        self._is_interrupted = False
        """Whether a connection has ended, and none has been steady since. Mere silence does not
        count, because a slow server causes that too."""
        self._interrupted_ticks = 0

    @property
    def is_alert(self) -> bool:
        """Whether the limit applies."""
        return self._alert_ticks > 0

    @property
    def is_answering(self) -> bool:
        """Whether the server has answered lately, or nothing suggests a fault."""
        return self._waited_ticks < _FIRST_LIMIT_TICKS

    @property
    def is_failing(self) -> bool:
        """Whether an interruption has lasted for `broker.session.timeout.ms`."""
        return self._interrupted_ticks >= TIMEOUT_TICKS

    async def connect(self, host: str, port: int, **arguments: Any) -> ClientLink:
        """Open a connection for the `ZkClient`. Raises ConnectionLostError, TimeoutError."""
        self._link = self._progress = None
        self._waited_ticks = self._answered_ticks = 0
        self._is_interrupted = True
        try:
            async with asyncio.timeout(None) as self._attempt:
                self._link = await self._connect(host, port, **arguments)
        finally:
            self._attempt = None
        return self._link

    def on_tick(self, *, doubts_network: bool, has_session: bool) -> None:
        """Probe the server, or end a connection that has exceeded the limit."""
        link = self._link
        has_progress = link is not None and not link.closed and self._has_progress(link)
        self._count_tick(has_answered=has_progress and has_session)

        was_alert = self.is_alert
        self._alert_ticks = QUIET_TICKS if doubts_network else max(self._alert_ticks - 1, 0)
        if not self.is_alert:
            self._waited_ticks = self._failures_count = 0
            return
        if link is not None and link.closed:
            return

        self._waited_ticks += was_alert
        if has_progress:
            self._waited_ticks = 0
        doublings = self._failures_count // _FAILURES_PER_DOUBLING
        if self._waited_ticks >= _FIRST_LIMIT_TICKS << doublings:
            self._give_up()
        elif link is not None and has_session and not link.endpoint.outstanding_count:
            link.send(zk_messages.SYNC, zk_messages.SyncRequest("/"), lambda _response: None)
            self._progress = _progress_of(link)

    def _count_tick(self, *, has_answered: bool) -> None:
        self._answered_ticks = self._answered_ticks + 1 if has_answered else 0
        if self._answered_ticks >= _STEADY_TICKS:
            self._is_interrupted = False
        self._interrupted_ticks = self._interrupted_ticks + 1 if self._is_interrupted else 0

    def _has_progress(self, link: ClientLink) -> bool:
        before, self._progress = self._progress, _progress_of(link)
        return before != self._progress or not link.endpoint.outstanding_count

    def _give_up(self) -> None:
        if self._link is not None:
            self._failures_count += 1
            self._link.abort(ConnectionLostError("zkserver stopped responding"))
        elif self._attempt is not None and not self._attempt.expired():
            self._failures_count += 1
            self._attempt.reschedule(0)


def _progress_of(link: ClientLink) -> object:
    """Return the oldest request without a response, and the received part of that response."""
    return next(iter(link.endpoint.outstanding_ids), None), link.endpoint.pending_bytes
