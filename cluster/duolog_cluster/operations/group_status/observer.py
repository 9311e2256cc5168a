"""Reads the facts about groups. What is unavailable or forbidden remains unknown."""

import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from duolog import Admin, Error, GroupIdNotFoundError, RequestTimeoutError, TopicPartition
from duolog.admin import any_group
from duolog.values import GroupDescription, OffsetSpec
from duolog_protocol.broker import group_messages as gm
from duolog_protocol.broker.activity_messages import ClientRequests, DescribeActivityResponse
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import broker_error

from ..health.hanging_transactions import find_blockers
from ..layouts import LayoutReader
from ..records.batches import NextRecord, next_records
from ..refusals import read_activity, refusals_in
from ..samples import (
    ANSWER_SECONDS,
    Layout,
    Offsets,
    calls_of,
    read_gaps,
    read_offsets,
)
from .facts import FAILED_RUNS, FRESH_MS, PATIENCE_MS, GroupFacts
from .findings import findings_of
from .presence import Presence, presence_of
from .refusal_rules import absence_findings
from .report import GroupReport, PartitionProgress

_FEW_OFFSETS: Final = 100
"""Up to this lag, the next record is always read, because only markers may be left."""
_TIMED_PARTITIONS: Final = 12
"""It is also read in this number of partitions with the highest lag; for a list, in one."""


class GroupObserver:
    """Observes groups. Repeated calls notice stopped commits also on Apache Kafka."""

    def __init__(self, patience_ms: int = PATIENCE_MS) -> None:
        self._patience_ms = patience_ms
        self._sightings: dict[str, dict[tuple[object, ...], float]] = {}
        """By group: when each current commit and owner was first seen, in monotonic seconds."""

    async def describe(self, admin: Admin, name: str, layout: Layout | None = None) -> GroupReport:
        """Observe one group. GroupIdNotFoundError names the refusals of its clients."""
        layout = layout or await LayoutReader().read(admin)
        try:
            shared = await any_group.find_share_group(admin, name)
        except RequestTimeoutError as error:
            raise RequestTimeoutError(
                f"the coordinator of group {name!r} is unavailable, so its consumers can neither "
                f"join nor commit: {error.__cause__ or error}. See `duolog cluster health`"
            ) from error
        try:
            group = shared or (await admin.describe_consumer_groups([name]))[0]
        except GroupIdNotFoundError as error:
            answers = await read_activity(admin)
            if absence := absence_findings(name, refusals_in(admin, answers), answers):
                text = " ".join(f"{each.evidence} {each.remedy}" for each in absence)
                raise GroupIdNotFoundError(f"{error}. {text.strip()}") from error
            raise
        offsets = await any_group.positions(admin, name, is_share=bool(shared))
        return (await self.observe(admin, layout, [group], {name: offsets}, is_list=False))[name]

    async def describe_together(
        self, admin: Admin, names: Sequence[str], layout: Layout
    ) -> dict[str, GroupReport]:
        """Observe existing consumer groups as `describe` does, with shared requests.

        Raises Error if any of them can't be read at once.
        """
        groups = await admin.describe_consumer_groups(names, timeout=ANSWER_SECONDS)
        fetched = await calls_of(admin).ask_groups(
            gm.OFFSET_FETCH,
            names,
            lambda part: gm.OffsetFetchRequest(
                tuple([gm.OffsetFetchGroup(name, None, -1, None) for name in part]), False
            ),
            lambda response: response.groups,
            ANSWER_SECONDS,
        )
        committed: dict[str, Offsets] = {name: {} for name in names}
        for name, offsets in committed.items():
            for commit in fetched[name].result.partitions:
                if commit.error_code:
                    raise broker_error(commit.error_code)
                if commit.offset != gm.UNKNOWN_OFFSET:
                    offsets[TopicPartition(commit.topic, commit.partition)] = commit.offset
        return await self.observe(admin, layout, groups, committed, is_list=False)

    async def observe(
        self,
        admin: Admin,
        layout: Layout,
        groups: Sequence[GroupDescription],
        committed: Mapping[str, Offsets],
        *,
        is_list: bool = True,
    ) -> dict[str, GroupReport]:
        """Return a report for each group. A list reads only the records that decide a status."""
        reports = {x.group_id: _report(x, committed.get(x.group_id, {}), layout) for x in groups}
        await _read_ends(admin, list(reports.values()))
        examined = [each for each in reports.values() if not is_list or _can_be_stuck(each)]
        names = [each.group.group_id for each in examined]
        answers = []
        if reports:
            answers = await read_activity(admin, names, with_offset_histories=not is_list)
        for answer in answers:
            for activity in answer.groups:
                if activity.group_id in reports:
                    reports[activity.group_id].activity = activity
            for history in answer.offset_histories:
                if history.group_id in reports:
                    reports[history.group_id].offset_history = history
        if is_list:
            self._sightings = {x: self._sightings[x] for x in names if x in self._sightings}
        for report in examined:
            self._note_ages(report)
        if is_list:  # of the groups without members, only those that keep restarting get a warning
            examined = [each for each in examined if each.group.members or _restarts(each)]
        await _read_starts(admin, examined, is_list)
        await self._read_records(admin, examined, is_list)
        await _read_pending_commits(admin, examined, min(self._patience_ms, FRESH_MS))
        _attach_refusals(reports, refusals_in(admin, answers), answers)
        now_ms = int(time.time() * 1000)
        for report in reports.values():
            facts = GroupFacts(report, layout.topics, now_ms, self._patience_ms)
            report.findings = findings_of(facts)
        return reports

    def _note_ages(self, report: GroupReport) -> None:
        """Take the ages of commits and owners from the coordinator, or else from earlier calls."""
        activity = report.activity
        if activity is None or report.group.group_type == any_group.SHARE:
            self._note_observed_ages(report)
            return
        commit_ages = {(each.topic, each.partition): each.age_ms for each in activity.commits}
        owner_ms = activity.changes[-1].age_ms if activity.changes else activity.known_ms
        for each in report.partitions:
            each.commit_age_ms = commit_ages.get(each.tp, activity.known_ms)
            each.owner_ms = owner_ms
        report.presence = presence_of([each.member_id for each in report.group.members], activity)

    def _note_observed_ages(self, report: GroupReport) -> None:
        name, now_s = report.group.group_id, time.monotonic()
        before = self._sightings.get(name, {})
        sightings = self._sightings[name] = {}

        def age_ms(*state: object) -> int:
            sightings[state] = before.get(state, now_s)
            return int((now_s - sightings[state]) * 1000)

        for each in report.partitions:
            each.commit_age_ms = age_ms("commit", each.tp, each.committed)
            each.owner_ms = age_ms("owner", each.tp, each.owner_id)
        if report.group.members:
            report.presence = Presence(periods=[(age_ms("members"), 0)])

    async def _read_records(
        self, admin: Admin, reports: Sequence[GroupReport], is_list: bool
    ) -> None:
        """Read the oldest waiting record where it can decide a status."""
        calls = calls_of(admin)
        behind = {x.tp for report in reports for x in report.partitions if x.waiting}
        stable = await read_offsets(calls, behind, OffsetSpec.LATEST, committed=True)
        chosen = [x for report in reports for x in self._decisive(report, stable, is_list)]
        records = await next_records(calls.cluster(), [(x.tp, x.position) for x in chosen])
        for each in chosen:
            each.next = records.get((each.tp, each.position))
            if each.position > stable.get(each.tp, each.position):  # it reads uncommitted records
                each.next = NextRecord(each.position, -1)
        uncommitted = [each for each in chosen if each.committed is None]
        await _read_arrivals(admin, [x for x in uncommitted if x.owner_ms >= self._patience_ms])
        await _read_blockers(admin, [each for each in chosen if each.is_held_back])

    def _decisive(
        self, report: GroupReport, stable: Offsets, is_list: bool
    ) -> Iterator[PartitionProgress]:
        waiting = [each for each in report.partitions if each.waiting]
        waiting.sort(key=lambda each: each.waiting or 0, reverse=True)
        timed_count = 1 if is_list else _TIMED_PARTITIONS
        for rank, each in enumerate(waiting):
            is_near_end = stable.get(each.tp, 0) - each.position <= _FEW_OFFSETS
            is_standing = each.commit_age_ms >= self._patience_ms
            if rank < timed_count or is_near_end or is_standing:
                yield each


def _can_be_stuck(report: GroupReport) -> bool:
    return bool(report.group.members) or any(each.lag for each in report.partitions)


def _restarts(report: GroupReport) -> bool:
    return len(report.presence.run_starts) >= FAILED_RUNS


async def _read_ends(admin: Admin, reports: Sequence[GroupReport]) -> None:
    partitions = [each for report in reports for each in report.partitions]
    ends = await read_offsets(calls_of(admin), {each.tp for each in partitions}, OffsetSpec.LATEST)
    gaps = await read_gaps(admin, ends)
    for each in partitions:
        each.end = ends.get(each.tp)
        each.gaps = gaps.get(each.tp, ())
        each.position = each.committed or 0


async def _read_starts(admin: Admin, reports: Sequence[GroupReport], is_list: bool) -> None:
    """Read the log starts, and move each position past the records that are deleted."""
    partitions = [each for report in reports for each in report.partitions]
    wanted = [each for each in partitions if each.end is not None and (each.waiting or not is_list)]
    starts = await read_offsets(calls_of(admin), {each.tp for each in wanted}, OffsetSpec.EARLIEST)
    for each in wanted:
        each.start = starts.get(each.tp)
        if each.waiting:
            each.position = max(each.position, each.start or 0)


async def _read_arrivals(admin: Admin, partitions: Sequence[PartitionProgress]) -> None:
    """Find the first record that each partition has got under its current owner."""
    for owner_ms in {each.owner_ms for each in partitions}:
        own = [each for each in partitions if each.owner_ms == owner_ms]
        since_ms = int(time.time() * 1000) - owner_ms
        keys = [each.tp for each in own]
        times = await read_offsets(calls_of(admin), keys, since_ms, field="timestamp_ms")
        for each in own:
            each.arrival_ms = times.get(each.tp, -1)


async def _read_blockers(admin: Admin, held: Sequence[PartitionProgress]) -> None:
    if not held:
        return
    with contextlib.suppress(Error):
        blockers = await find_blockers(admin, list({each.tp for each in held}), ANSWER_SECONDS)
        for each in held:
            each.transaction = blockers.get(each.tp)


async def _read_pending_commits(admin: Admin, reports: Sequence[GroupReport], min_ms: int) -> None:
    """Ask for the offsets that have stood for `min_ms`, as a new owner of their partitions does."""
    standing: dict[str, dict[TopicPartition, PartitionProgress]] = {}
    for report in reports:
        owned = [each for each in report.partitions if each.owner and each.waiting]
        partitions = {each.tp: each for each in owned if each.commit_age_ms >= min_ms}
        if partitions and report.group.group_type != any_group.SHARE:
            standing[report.group.group_id] = partitions

    def request_for(names: Sequence[str]) -> gm.OffsetFetchRequest:
        groups = []
        for name in names:
            wanted = tuple(gm.TopicPartitionName(*each) for each in standing[name])
            groups.append(gm.OffsetFetchGroup(name, None, -1, wanted))
        return gm.OffsetFetchRequest(tuple(groups), require_stable=True)

    if not standing:
        return
    with contextlib.suppress(Error):
        calls = calls_of(admin)
        results = await calls.ask_groups(
            gm.OFFSET_FETCH,
            [*standing],
            request_for,
            lambda response: response.groups,
            ANSWER_SECONDS,
        )
        for name, result in results.items():
            for each in result.result.partitions:
                if each.error_code == KafkaErrorCode.UNSTABLE_OFFSET_COMMIT:
                    standing[name][
                        TopicPartition(each.topic, each.partition)
                    ].has_pending_commit = True


def _attach_refusals(
    reports: Mapping[str, GroupReport],
    refusals: Sequence[ClientRequests],
    answers: Sequence[DescribeActivityResponse],
) -> None:
    requests = [each for answer in answers for each in (*answer.refusals, *answer.lookups)]
    named_groups = {each.group_id for each in requests}
    refused_topics = {each.topic for each in refusals}
    lookups = [each for answer in answers for each in answer.lookups if each.topic]
    for name, report in reports.items():
        report.lookups = [each for each in lookups if each.topic in report.subscribed]
        topics = report.subscribed & refused_topics
        if name not in named_groups and not topics:
            continue
        report.refusals = [x for x in refusals if x.group_id == name or x.topic in topics]
        if not report.group.members:
            report.absence = absence_findings(name, refusals, answers)


def _report(group: GroupDescription, committed: Offsets, layout: Layout) -> GroupReport:
    owners = {tp: member for member in group.members for tp in member.assignment}
    topics = {tp.topic for tp in owners}
    for member in group.members:
        topics.update(member.topics)
    every = {*committed, *owners}

    # Without members, only its commits show which topics a group reads.
    read = topics if group.members else {tp.topic for tp in committed}
    for name in read & layout.topics.keys():
        every.update(TopicPartition(name, number) for number in layout.topics[name].partitions)
    partitions = [PartitionProgress(tp, committed.get(tp), owners.get(tp)) for tp in sorted(every)]
    return GroupReport(group, partitions, topics)
