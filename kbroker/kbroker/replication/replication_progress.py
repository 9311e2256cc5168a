"""Detects stalled replication: leaders that send nothing, and followers that stop fetching.

The failure detector (`controller.pure.liveness`) causes a call of `on_tick` at each of its ticks.
This module compares counters between ticks, so it adds no cost to a fetch.
"""

from duolog_runtime.clocks import Clock

from ..controller.pure.liveness import MISSED_TICKS, QUIET_TICKS, TIMEOUT_TICKS
from .fetches.follower_fetches import FollowerFetches
from .links import ReplicationLinks
from .replica_manager import ReplicaManager


class ReplicationProgress:
    """Detects stalled leaders and followers. Implements `control_plane.Transfers`."""

    def __init__(
        self,
        replicas: ReplicaManager,
        links: ReplicationLinks,
        fetches: FollowerFetches,
        *,
        timeout_ms: int,
        clock: Clock,
    ) -> None:
        """`timeout_ms` is `broker.session.timeout.ms`."""
        self._replicas = replicas
        self._links = links
        self._fetches = fetches
        self._timeout_ms = timeout_ms
        self._clock = clock
        self._now_ticks = 0
        self._leader_progress: dict[int, object] = {}
        self._last_progress: dict[int, tuple[object, int]] = {}
        """For each follower: its last observed fetch progress, and the tick when that changed."""
        self._awaited_at_ticks: dict[int, int] = {}
        self.late_leaders: set[int] = set()
        self._standstills: dict[tuple[str, int], tuple[int, int]] = {}
        """For each partition with uncommitted records: its high watermark, and the tick since which
        it has not moved."""
        self.has_waiting_records = False
        self.awaited: dict[int, list[tuple[str, int]]] = {}
        """For each follower: the partitions whose high watermark it has held back for longer than
        the timeout."""

    @property
    def recently_awaited(self) -> list[int]:
        """Ids of the followers that have recently held back a high watermark for too long."""
        since_ticks = self._now_ticks - QUIET_TICKS
        return sorted(
            broker_id for broker_id, tick in self._awaited_at_ticks.items() if tick > since_ticks
        )

    @property
    def denials(self) -> dict[int, str]:
        """The error message of each leader whose ACLs deny this broker's fetches."""
        sources = self._links.sources.items()
        return {key: x.denial for key, x in sources if x.denial and x.link and len(x.fetcher)}

    def on_tick(self, *, is_zkserver_failing: bool) -> None:
        """Look for stalled leaders and followers, and remove hung followers from the ISRs."""
        self._now_ticks += 1
        self._fetches.disputes.on_tick(
            self._clock.now_ms(),
            timeout_ms=self._timeout_ms,
            backoff_ms=self._links.limits.backoff_ms,
            is_zkserver_failing=is_zkserver_failing,
        )
        self._check_high_watermarks()
        self._check_leaders(is_zkserver_failing=is_zkserver_failing)
        self._check_followers(self._idle_ticks())

    def reconnect(self, leader_id: int) -> None:
        """Close the connection to a leader, so that a new one is opened."""
        self._links.reconnect(leader_id)

    def _check_high_watermarks(self) -> None:
        before = self._standstills
        self._standstills = {}
        for key, replica in self._replicas.table.replicas.items():
            offset = replica.state.high_watermark
            if offset < replica.log.log_end_offset:
                last = before.get(key)
                if last is None or last[0] != offset:
                    last = offset, self._now_ticks
                self._standstills[key] = last

        since_ticks = self._now_ticks - TIMEOUT_TICKS // 2
        self.has_waiting_records = any(
            tick <= since_ticks for _, tick in self._standstills.values()
        )

    def _check_leaders(self, *, is_zkserver_failing: bool) -> None:
        before = self._leader_progress
        self._leader_progress = {}
        self.late_leaders = set()
        now_ms = self._clock.now_ms()
        for leader_id, source in self._links.sources.items():
            progress = self._leader_progress[leader_id] = source.progress()
            if source.is_answer_due(now_ms) and progress == before.get(leader_id):
                self.late_leaders.add(leader_id)

            # A follower that cannot read the metadata either would make no better leader.
            if source.fetcher.session.is_leader_cut_off and not is_zkserver_failing:
                self.late_leaders.add(leader_id)

    def _idle_ticks(self) -> dict[int, int]:
        """Return for how many ticks each broker has neither fetched nor received bytes."""
        before = self._last_progress
        self._last_progress = {}
        for broker_id in self._replicas.image.brokers:
            progress = self._fetches.progress_of(broker_id)
            last = before.get(broker_id)
            if last is None or last[0] != progress:
                last = progress, self._now_ticks
            self._last_progress[broker_id] = last
        return {
            broker_id: self._now_ticks - tick
            for broker_id, (_, tick) in self._last_progress.items()
        }

    def _check_followers(self, idle_ticks: dict[int, int]) -> None:
        since_ms = self._clock.now_ms() - self._timeout_ms

        # A follower goes on fetching for a moment after its disk has hung. That must not earn it
        # more time, so the timeout runs from the start of its sync, provided that it is silent now.
        stopped: set[int] = set()
        for broker_id, ticks in idle_ticks.items():
            awaits_disk = self._fetches.awaits_disk(broker_id, since_ms)
            if ticks >= (MISSED_TICKS if awaits_disk else TIMEOUT_TICKS):
                stopped.add(broker_id)

        self.awaited = {}
        for key, replica in self._replicas.table.replicas.items():
            state = replica.state
            if not state.followers or state.high_watermark >= state.stored_end_offset:
                continue
            for follower_id in state.awaited_followers():
                if state.followers[follower_id].caught_up_ms < since_ms:
                    self.awaited.setdefault(follower_id, []).append(key)
                    self._awaited_at_ticks[follower_id] = self._now_ticks
            self._replicas.isrs.change(replica, state.early_shrinkage(stopped, since_ms))
