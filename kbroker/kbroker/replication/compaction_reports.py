"""Tells a leader how far this follower has compacted, and learns which tombstones may be removed.

A follower of a compacted partition fetches only after such an exchange, in each leader epoch and
after each truncation: the answer shows whether it has missed tombstones (see the module
`pure.purge_rules`). After that, it sends one request in each round of the cleaner and after
each compaction, with the partitions that have changed.

A log from before an unclean election reports nothing and fetches nothing: the module
`repair.replacements` exchanges it for an empty one.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import islice
from typing import Final

from duolog_protocol.broker import repair_messages as m
from duolog_protocol.errors import Error

from ..controller.pure.leader_election import isr_with_current_epoch
from ..metadata.metadata_image import BrokerInfo
from ..network.broker_calls import BrokerCalls
from ..network.dialer import Dialer
from .answer_applier import FIRST_BACKOFF_MS
from .pure.purge_rules import (
    PREDATES_ELECTION,
    follower_purge_offset,
    has_missed_marker,
    predates_election,
)
from .purge_offsets import MAX_PARTITIONS, PurgeOffsets, has_purge_offset, offsets_of
from .replica import NO_PAUSE, Replica
from .replica_table import ReplicaTable

REQUEST_MS: Final = 5_000


class _Followed:
    """What a follower has told its leader about the compaction of one partition.

    A response counts only for the instance that made the request, so a new instance discards the
    response in flight.
    """

    __slots__ = ("replica", "reported", "to_reach")

    def __init__(self, replica: Replica, to_reach: m.LeaderCompaction | None = None) -> None:
        self.replica = replica
        self.reported: tuple[int, int] | None = None
        """The compaction progress that the leader has confirmed; None if it must be sent again."""
        self.to_reach = to_reach
        """An earlier response of the leader. When the follower's log reaches its `committed_end`,
        the follower checks whether it has missed a transaction marker."""

    def progress(self) -> tuple[int, int]:
        log = self.replica.log
        compacted = max(log.checkpoints.cleaned_offset, log.saved_start_offset)
        return compacted, log.compactor.purge.held_end

    def is_due(self) -> bool:
        log = self.replica.log
        return has_purge_offset(log) and self.reported != self.progress() and not log.is_truncating

    def report(self) -> m.FollowerCompaction:
        replica = self.replica
        log = self.replica.log
        return m.FollowerCompaction(
            topic=replica.key.topic,
            topic_id=replica.topic_id,
            partition=replica.key.partition,
            leader_epoch=replica.state.leader_epoch,
            last_epoch=log.last_record_epoch,
            end_offset=log.log_end_offset,
            compacted_offset=offsets_of(log).compacted_offset,
            held_end=log.compactor.purge.held_end,
        )


class CompactionReports:
    """Reports this broker's compaction progress to one leader, and applies its responses."""

    def __init__(
        self,
        table: ReplicaTable,
        offsets: PurgeOffsets,
        dialer: Dialer,
        *,
        max_backoff_ms: int,
        on_resumed: Callable[[], None],
    ) -> None:
        """`on_resumed` is called when a partition may fetch again."""
        self._table = table
        self._offsets = offsets
        self._dialer = dialer
        self._max_backoff_ms = max_backoff_ms
        self._on_resumed = on_resumed
        self._followed: dict[tuple[str, int], _Followed] = {}
        self._wanted = asyncio.Event()
        self.is_busy = False
        """Whether a compaction report to the leader is queued or still in flight."""

    def check(self, replica: Replica) -> None:
        """Start, or restart, to report a followed partition's compaction to its leader.

        A compacted partition stops fetching until the leader's answer shows that it has missed no
        tombstone. If its log predates an unclean election, the whole log is fetched again instead.
        """
        previous = self._followed.get(replica.key)
        self._followed[replica.key] = _Followed(replica, previous.to_reach if previous else None)
        replica.pause_offset = NO_PAUSE
        if not has_purge_offset(replica.log):
            return

        state = replica.metadata
        own_id = self._table.broker_id
        if not self._predates_election(replica):
            replica.log.compactor.purge.on_matched(state.unclean_epoch)
            replica.pause_offset = 0
            self.exchange_soon()
        elif own_id in state.isr or own_id in dict(state.eligible):
            # The controller could elect this log, so it must learn of the loss first.
            self._copy_again(replica, PREDATES_ELECTION)
        else:
            replica.pause_offset = 0
            self.remove(replica)
            replica.listener.on_superseded(replica.key)

    def _predates_election(self, replica: Replica) -> bool:
        log = replica.log
        state = replica.metadata
        if self._table.broker_id in isr_with_current_epoch(state, self._table.image.brokers):
            return False
        return predates_election(
            offsets_of(log),
            last_epoch=log.last_record_epoch,
            matched_epoch=log.compactor.purge.matched_epoch,
            unclean_epoch=state.unclean_epoch,
        )

    def remove(self, replica: Replica) -> None:
        """Stop reporting a partition's compaction. Does nothing if it is not tracked."""
        self._followed.pop(replica.key, None)

    def exchange_soon(self) -> None:
        """Schedule a request that reports compaction progress and gets the leader's offsets."""
        self.is_busy = True
        self._wanted.set()

    async def run(self, leader: BrokerInfo) -> None:
        """Send compaction reports to the leader whenever they are due, until cancelled."""
        delay_ms = 0
        self._report_all_again()
        with closing(BrokerCalls(REQUEST_MS, self._dialer)) as calls:
            while True:
                self._wanted.clear()
                is_complete = await self._exchange(calls, leader)

                # An incomplete exchange is retried with a backoff. Otherwise only a new request
                # wakes this loop.
                delay_ms = min(2 * delay_ms or FIRST_BACKOFF_MS, max(self._max_backoff_ms, 1))
                self.is_busy = self._wanted.is_set()
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if is_complete else delay_ms / 1000):
                        await self._wanted.wait()
                    delay_ms = 0

    def _report_all_again(self) -> None:
        for followed in self._followed.values():
            followed.reported = None

    async def _exchange(self, calls: BrokerCalls, leader: BrokerInfo) -> bool:
        """Tell the leader how far this follower has compacted, and apply its purge offsets.

        Tombstones may be removed only below the purge offset, up to which all replicas have
        compacted. A follower pauses, for example in a new leader epoch, until the leader's answer
        shows that it has missed no tombstone. Returns false if some partitions need a retry.
        """
        # Without a compacted log, there is nothing to exchange.
        all_followed = self._followed.values()
        replicas = (followed.replica for followed in all_followed)
        if not any(has_purge_offset(replica.log) or replica.is_paused for replica in replicas):
            return True

        # Report the paused replicas, and those whose progress the leader does not know yet.
        due = [
            followed for followed in all_followed if followed.replica.is_paused or followed.is_due()
        ]
        unsent = iter(due)

        # Even an empty request is sent, because the leader also answers with its own changes. A
        # full request or response means that more may follow.
        is_complete = has_more = True
        while has_more:
            asked = {followed: followed.progress() for followed in islice(unsent, MAX_PARTITIONS)}
            try:
                answers = await self._ask(calls, leader, [followed.report() for followed in asked])
            except Error:
                # The leader sends each change only once, even if its answer is lost. Reporting all
                # partitions again makes it repeat their offsets.
                self._report_all_again()
                return False

            has_more = max(len(asked), len(answers)) >= MAX_PARTITIONS

            # A usable answer confirms that the leader knows the progress in `asked`. The partitions
            # that remain there need a retry.
            for answer in answers:
                followed = self._followed.get((answer.topic, answer.partition))
                if followed is not None and self._apply(
                    followed, answer, is_asked=followed in asked
                ):
                    followed.reported = asked.pop(followed, followed.reported)
            is_complete = is_complete and not asked
        return is_complete

    async def _ask(
        self, calls: BrokerCalls, leader: BrokerInfo, reports: list[m.FollowerCompaction]
    ) -> list[m.LeaderCompaction]:
        own_id = self._table.broker_id
        epoch = self._table.lifecycle.broker_epoch
        request = m.ReportCompactionRequest(own_id, epoch, tuple(reports))
        return list((await calls.call(leader, m.REPORT_COMPACTION, request)).partitions)

    def _apply(self, followed: _Followed, answer: m.LeaderCompaction, *, is_asked: bool) -> bool:
        """Adopt the leader's purge offset, below which compaction may remove tombstones.

        `is_asked` is false if the response includes this partition although the request did not.
        Returns false if the leader must be asked about the partition again.
        """
        replica = followed.replica
        log = followed.replica.log
        if (answer.topic_id, answer.leader_epoch) != (replica.topic_id, replica.state.leader_epoch):
            return False

        # A paused replica has stopped fetching until the leader has checked its log. An unsolicited
        # answer is no such check, because the leader has not seen where the log ends.
        needs_own_request = replica.is_paused and not is_asked
        if log.is_truncating or needs_own_request:
            return False

        # None means that the leader may have removed tombstones that this follower has not fetched.
        # The follower would keep those keys forever, so it must copy the log again.
        offset = follower_purge_offset(
            offsets_of(log),
            leader_compacted=answer.compacted_offset,
            leader_purge=answer.purge_offset,
        )
        if offset is None:
            self._copy_again(
                replica,
                f"the log ends at offset {log.log_end_offset}, and the leader may have removed the "
                f"tombstones and transaction markers below {answer.purge_offset}",
            )
            return True

        # Only an unfinished copy of an already purged log may end below the leader's purge offset.
        assert max(log.log_end_offset, offset) >= answer.purge_offset, (replica.key, offset, answer)
        purge = log.compactor.purge
        purge.follow(offset, leader_offset=answer.purge_offset)
        self._offsets.save(log)

        # Some replica cannot remove its tombstones until this log is compacted up to `wanted_end`.
        self._offsets.want(log, answer.wanted_end)

        # Fetching resumes only once the purge offset is on disk, so that it survives a crash.
        if replica.is_paused:
            if not purge.is_saved_from(log.log_end_offset):
                return False
            self._resume(followed, answer)
        return True

    def _resume(self, followed: _Followed, answer: m.LeaderCompaction) -> None:
        """Let a paused follower fetch again, unless it has missed a transaction marker.

        A follower that has missed a marker copies the whole log again. One that is too far behind
        to tell fetches up to the end of the leader's committed records, and then pauses for another
        check, before it joins the ISR.
        """
        replica = followed.replica
        target = followed.to_reach or answer
        end_offset = replica.log.log_end_offset
        first_open = replica.producers.first_open_transaction_offset
        is_open = has_missed_marker(first_open, target.stable_offset)

        if end_offset < target.committed_end and (is_open or end_offset < target.stable_offset):
            followed.to_reach = target
            replica.pause_offset = target.committed_end
        elif is_open:
            text = f"the leader has removed the marker of the transaction at offset {first_open}"
            self._copy_again(replica, text)
        else:
            followed.to_reach = None
            replica.pause_offset = NO_PAUSE
        self._on_resumed()

    def _copy_again(self, replica: Replica, reason: str) -> None:
        replica.pause_offset = 0
        self.remove(replica)
        replica.listener.on_too_old(replica.key, reason)
