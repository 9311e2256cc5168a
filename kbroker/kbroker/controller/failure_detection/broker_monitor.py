"""Probes the other brokers, to detect dead ones long before their ZooKeeper sessions expire.

ZooKeeper keeps the session of a client whose connection is closed, because the client may return.
Each broker therefore has a connection to every other broker, and sends a small request at each
tick. This module only collects the results. The module `controller.pure.liveness` decides.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from duolog.zk import SessionState
from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.errors import (
    AuthenticationFailedError,
    ConnectionLostError,
    Error,
    TlsError,
    broker_error,
)
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ClientLink
from duolog_runtime.supervision import spawn

from ...metadata.metadata_image import BrokerInfo, MetadataImage
from ...network.dialer import HELLO, PLAIN_DIALER, Dialer, hello_to
from ..control_plane import Transfers
from ..pure.liveness import (
    MISSED_TICKS,
    TIMEOUT_TICKS,
    Liveness,
    LivenessEvent,
    MetadataRead,
    Probed,
    ProbeResult,
    Tick,
    ZkserverLost,
)
from .disk_watch import DiskWatch
from .zk_route import ZkRoute

_MIN_TICK_SECONDS: Final = 0.01
"""Each tick visits all replicas."""
_REFUSED: Final = "the connection was refused"
_TLS_ADVICE: Final = (
    "add the CA certificates of all brokers to each broker's ssl.truststore.location, and give "
    "each broker a valid certificate for its advertised host, with clientAuth for mutual TLS"
)
_LOGIN_ADVICE: Final = "configure the same inter-broker user, password and mechanism on all brokers"


class _Prober:
    """The task that probes one registration."""

    def __init__(self, broker: BrokerInfo) -> None:
        self.broker = broker
        self.due = asyncio.Event()
        """Set when the next probe should leave."""
        self.limit: asyncio.Timeout | None = None
        """Ends the present connection, or the attempt to open it."""
        self.waited_ticks = 0
        self.refusal = ""
        """The last error that was logged."""
        self.task: asyncio.Task[None]

    def on_tick(self) -> None:
        self.due.set()
        self.waited_ticks += 1
        is_late = self.waited_ticks > TIMEOUT_TICKS
        if is_late and self.limit is not None and not self.limit.expired():
            self.limit.reschedule(0)

    def stop(self) -> None:
        self.task.cancel()
        # Both refer to the task, whose frames keep this object and the link after its end.
        self.limit = None
        del self.task

    async def until_due(self) -> None:
        await self.due.wait()
        self.due.clear()


class BrokerMonitor:
    """Watches the other brokers, and passes the results to `liveness`."""

    def __init__(
        self,
        timeout_ms: int,
        on_changed: Callable[[], None],
        log: Logger,
        dialer: Dialer = PLAIN_DIALER,
    ) -> None:
        """`on_changed` is called when the conclusions of `liveness` change."""
        self._tick_seconds = max(timeout_ms / 1000 / TIMEOUT_TICKS, _MIN_TICK_SECONDS)
        self._on_changed = on_changed
        self._log = log
        self._dialer = dialer
        self.liveness = Liveness()
        self._probers: dict[tuple[int, int], _Prober] = {}
        """By broker id and broker epoch."""
        self._has_session = True
        self._is_report_due = asyncio.Event()
        self._blocked_ticks: int | None = None
        """Time for which the control task's work may have waited for the disk; None if idle."""
        self._has_waiting_records = False

    @property
    def is_control_blocked(self) -> bool:
        """Whether the control task has been waiting for the disk."""
        return self._blocked_ticks is not None and self._blocked_ticks > MISSED_TICKS

    def may_have_ended(self, broker_id: int) -> bool:
        """Return whether a broker without zkserver should take a refusal for a crash.

        Its own firewall looks the same, so it does that only while no records wait.
        """
        return self.liveness.is_refusing(broker_id) and not self._has_waiting_records

    @contextmanager
    def timing_control(self) -> Iterator[None]:
        """Enclose one piece of the control task's work."""
        self._blocked_ticks = 0
        try:
            yield
        finally:
            self._blocked_ticks = None

    async def until_report_is_due(self) -> None:
        """Wait for a tick, or for a change of the evidence."""
        await self._is_report_due.wait()
        self._is_report_due.clear()

    async def run(self, route: ZkRoute, transfers: Transfers, disk: DiskWatch) -> None:
        """Count ticks, until cancelled."""
        liveness = self.liveness
        while True:
            await asyncio.sleep(self._tick_seconds)
            has_synced = disk.on_tick(must_test=liveness.compares_disks)
            if self._blocked_ticks is not None and disk.has_upkeep:
                self._blocked_ticks += 1
            self._is_report_due.set()
            if not (self._probers or route.is_alert):
                continue

            self._check_transfers(transfers, route)
            reaches_zkserver = self._has_session and route.is_answering
            self._step(Tick(reaches_zkserver, transfers.late_leaders, has_synced, disk.is_overdue))

            # A disk that hangs can also be that of a zkserver.
            doubts_disk = disk.is_overdue or liveness.compares_disks
            has_doubts = liveness.doubts_network or self._has_waiting_records or doubts_disk
            route.on_tick(doubts_network=has_doubts, has_session=self._has_session)
            for prober in self._probers.values():
                prober.on_tick()

    def _check_transfers(self, transfers: Transfers, route: ZkRoute) -> None:
        transfers.on_tick(is_zkserver_failing=route.is_failing)
        self._has_waiting_records = transfers.has_waiting_records
        for broker_id, evidence in self.liveness.watched.items():
            if evidence.is_unanswered and broker_id in transfers.late_leaders:
                transfers.reconnect(broker_id)  # TCP's retransmissions would back off further

    def follow(self, image: MetadataImage, broker_id: int) -> None:
        """Watch the brokers of an image, except this one, and consider their reports."""
        self._step(MetadataRead(image, broker_id))
        watched = [evidence.broker for evidence in self.liveness.watched.values()]
        wanted = {(broker.broker_id, broker.epoch): broker for broker in watched}
        for key in sorted(self._probers.keys() - wanted):
            self._probers.pop(key).stop()
        for key in sorted(wanted.keys() - self._probers):
            prober = self._probers[key] = _Prober(wanted[key])
            prober.task = spawn(self._watch(prober), name=f"watch-broker-{key[0]}")

    def stop(self) -> None:
        """End all probes."""
        while self._probers:
            self._probers.popitem()[1].stop()

    def on_session_state(self, state: SessionState) -> None:
        """Discard the evidence that is older than the connection to zkserver, and renew it."""
        self._has_session = state is SessionState.CONNECTED
        self._step(ZkserverLost())
        for prober in self._probers.values():
            prober.due.set()

    def _step(self, event: LivenessEvent) -> None:
        dead = self.liveness.dead
        if not self.liveness.step(event):
            return

        # Only a third broker waits for the report, whose write then starts a round everywhere.
        has_third_broker = len(self.liveness.watched) > 1
        if has_third_broker:
            self._is_report_due.set()
        if not (has_third_broker and isinstance(event, Probed)) or dead != self.liveness.dead:
            self._on_changed()

    async def _watch(self, prober: _Prober) -> None:
        while True:
            prober.waited_ticks = 0
            try:
                async with asyncio.timeout(None) as prober.limit:
                    result = await self._probe_until_failure(prober)
            except TimeoutError:
                result = ProbeResult.NO_ANSWER
            prober.limit = None

            errors = {ProbeResult.REJECTED: prober.refusal, ProbeResult.REFUSED: _REFUSED}
            self._step(Probed(prober.broker.broker_id, result, errors.get(result, "")))
            if result is not ProbeResult.CLOSED:
                await prober.until_due()

    async def _probe_until_failure(self, prober: _Prober) -> ProbeResult:
        """Open a connection, and probe on it at each tick. Returns why it has ended."""
        broker = prober.broker
        link: ClientLink | None = None
        has_answered = False

        def on_closed(_reason: BaseException | None) -> None:
            if has_answered:
                prober.due.set()

        try:
            link = await self._dialer.open(broker, on_closed)
            await link.call(API_VERSIONS, hello_to(broker.broker_id), broker_error, 0)
            has_answered = True
            prober.refusal = ""
            while True:
                prober.waited_ticks = 0
                self._step(Probed(broker.broker_id, ProbeResult.ANSWERED))
                await prober.until_due()
                await link.call(API_VERSIONS, HELLO, broker_error, 0)
        except ConnectionLostError as error:
            # A closed connection followed by a refusal means that the process has exited.
            if isinstance(error.__cause__, ConnectionRefusedError):
                return ProbeResult.REFUSED
            if has_answered:
                return ProbeResult.CLOSED
            was_reset = isinstance(error.__cause__, ConnectionError)  # as by a process that ends
            is_unreachable = isinstance(error.__cause__, OSError) and not was_reset
            return ProbeResult.NO_ANSWER if is_unreachable else ProbeResult.REJECTED
        except Error as error:
            if str(error) != prober.refusal:
                prober.refusal = str(error)
                self._report(broker, error)
            return ProbeResult.REJECTED
        finally:
            if link is not None:
                link.abort()

    def _report(self, broker: BrokerInfo, error: Error) -> None:
        host, port = self._dialer.address_of(broker)
        values: dict[str, Any] = {
            "peer_id": broker.broker_id,
            "address": f"{host}:{port}",
            "error": str(error),
        }
        if isinstance(error, TlsError):
            self._log.error("brokers_refuse_each_other", **values, advice=_TLS_ADVICE)
        elif isinstance(error, AuthenticationFailedError):
            self._log.error("brokers_refuse_each_other", **values, advice=_LOGIN_ADVICE)
        else:
            self._log.warning("broker_not_watched", **values)
