"""The findings that state whether records wait and commits move."""

from typing import Final

from duolog_protocol.batches.compression import Codec
from duolog_protocol.broker.activity_messages import END_LOOKUP, GroupChange
from duolog_protocol.remedies import duolog

from ..phrases import counted, period
from ..samples import GroupFinding
from .facts import FAILED_RUNS, GroupFacts, Partitions
from .member_rules import idle_members, left_topics, mixed_topics
from .presence import DEPARTURES
from .report import PartitionProgress
from .wording import (
    CLOSE_AT_EXIT,
    SKIPS_OLD_RECORDS,
    Findings,
    argument,
    names_of,
    records_wait,
    reset,
    waits_for_disconnected,
)

_SETTLED_MS: Final = 5_000
"""Time after which a commit before the last record is no coincidence."""
_START_MS: Final = 30_000
"""Time after its join in which a member finds its position and commits it."""
_ANSWER_SPREAD_MS: Final = 1_000
"""The brokers answer at different times, so their ages can differ by this much."""
_LARGE_BATCH_BYTES: Final = 1 << 20
"""The default limit of a fetch for one partition."""
_OPTIONAL_CODECS: Final = (Codec.SNAPPY, Codec.LZ4, Codec.ZSTD)
"""KafkaJS and the Python clients read these only with a further library."""
_COMMIT_NEXT: Final = (
    "If the application has processed that record, it should commit the record's offset + 1."
)
_RAISE_FETCH_LIMIT: Final = (
    "If the client cannot read that batch, raise its max.partition.fetch.bytes."
)
_REPEATS: Final = "the group repeats the records that it has already processed"
_USUAL_COMMIT_GAP_MS: Final = 15_000
"""Three times the default of `auto.commit.interval.ms`."""


def pending_commit(facts: GroupFacts) -> Findings:
    """An open transaction has offsets of the group, so a new owner cannot learn its position."""
    pending = [each for each in facts.waiting if each.has_pending_commit]
    if not (facts.is_consuming and pending):
        return
    standing_ms = max(min(each.commit_age_ms, each.owner_ms) for each in pending)
    evidence = (
        f"An open transaction holds the group's offsets for {names_of(pending)}, so a newly "
        f"assigned consumer cannot start until it ends: {records_wait(pending)}."
    )
    remedy = (
        "Find it with `duolog transaction list`. Wait for its producer to finish it, or abort it."
    )
    is_warning = standing_ms >= facts.patience_ms
    yield GroupFinding("blocked" if is_warning else "behind", evidence, remedy, is_warning)


def one_short(facts: GroupFacts) -> Findings:
    """The program commits the offset of a record in place of the next one."""
    if _is_one_short(facts):
        written = [each for each in facts.read if each.end]
        evidence = (
            f"In {names_of(written)}, the committed offset points at the last record instead of "
            "past it."
        )
        yield GroupFinding("one-short", evidence, _COMMIT_NEXT)


def _is_one_short(facts: GroupFacts) -> bool:
    def is_at_last_record(partition: PartitionProgress) -> bool:
        if not partition.lag == partition.waiting == 1:
            return False
        return facts.record_age_ms(partition) >= partition.commit_age_ms >= _SETTLED_MS

    written = [each for each in facts.read if each.end]
    return bool(written) and all(map(is_at_last_record, written))


def began_at_end(facts: GroupFacts) -> Findings:
    """A new member has skipped the old records, and has committed that position."""
    # This rule infers its cause, so it must not outrank a transaction that we can see.
    if any(partition.is_held_back for partition in facts.read):
        return

    skipped = [each for each in facts.read if each.end and _has_begun_at_end(facts, each)]
    if skipped:
        evidence = (
            "When the member joined, a client with the same id looked up the end of "
            f"{names_of(skipped)}, but not the start. Records already existed, and the group has "
            f"not advanced after the member's first {period(_START_MS)}."
        )
        rewind = reset(facts, skipped, "--to-earliest", risk=_REPEATS)
        remedy = f"{SKIPS_OLD_RECORDS} To read them now, {rewind}"
        yield GroupFinding("began-at-end", evidence, remedy)


def _has_begun_at_end(facts: GroupFacts, partition: PartitionProgress) -> bool:
    join = _join_of_owner(facts, partition)
    if join is None or partition.lag != 0:
        return False
    has_committed_start = 0 < join.age_ms - partition.commit_age_ms < _START_MS
    return has_committed_start and _has_asked_for_end(facts, partition)


def _join_of_owner(facts: GroupFacts, partition: PartitionProgress) -> GroupChange | None:
    return next((each for each in facts.changes if each.member_id == partition.owner_id), None)


def _has_asked_for_end(facts: GroupFacts, partition: PartitionProgress) -> bool:
    """Return whether the owner has looked up only the end of the topic, right after its join."""
    owner, join = partition.owner, _join_of_owner(facts, partition)
    if owner is None or join is None:
        return False
    own = owner.client_id, owner.host, partition.tp.topic
    lookups = [x for x in facts.report.lookups if (x.client_id, x.host, x.topic) == own]
    since_join = [each for each in lookups if each.age_ms <= join.age_ms + _ANSWER_SPREAD_MS]
    if not since_join or any(each.api != END_LOOKUP for each in since_join):
        return False
    return all(each.age_ms > join.age_ms - _START_MS for each in since_join)


def crash_loop(facts: GroupFacts) -> Findings:
    """Consumers start and end, and the commit stays where it is."""
    looping = _looping(facts)
    if not looping:
        return
    worst = max(looping, key=facts.standstill_ms)
    runs = counted(facts.failed_runs_count(worst), "time")
    evidence = (
        f"A consumer has started and stopped {runs} without getting past offset {worst.committed} "
        f"of {names_of([worst])}.{_peculiarities(worst)} {_two_facts(facts, looping, worst)}"
    )

    # Markers and deleted records can lie between the commit and the next record.
    offset = worst.next.offset if worst.next else worst.position
    skip = reset(facts, [worst], "--to-offset", offset + 1, risk="the group never processes it")
    remedy = (
        "Check the consumer's log: it may be crashing on that record every time, or exiting before "
        f"it commits. To skip the record, {skip}"
    )
    if disconnected := facts.disconnected():
        evidence += f" {waits_for_disconnected(disconnected)}"
        remedy = f"{CLOSE_AT_EXIT} {remedy}"
    if _is_one_short(facts):
        evidence += " The committed offset points at the last record instead of past it."
        remedy = f"{_COMMIT_NEXT} {remedy}"
    is_warning = worst in facts.stopped
    yield GroupFinding("stalled" if is_warning else "behind", evidence, remedy, is_warning)


def _peculiarities(partition: PartitionProgress) -> str:
    """State what some clients cannot read about the next batch."""
    text, record = "", partition.next
    if record is not None and record.codec in _OPTIONAL_CODECS:
        name = Codec(record.codec).name.lower()
        text += f" The next record is compressed with {name}, which some clients cannot read."
    if record is not None and _has_large_batch(partition):
        text += f" The next batch has {record.batch_bytes:,} bytes, over the default fetch limit."
    return text


def _has_large_batch(partition: PartitionProgress) -> bool:
    return partition.next is not None and partition.next.batch_bytes > _LARGE_BATCH_BYTES


def _looping(facts: GroupFacts) -> Partitions:
    committed = [each for each in facts.unmoved if each.committed is not None]
    return [each for each in committed if facts.failed_runs_count(each) >= FAILED_RUNS]


def _two_facts(facts: GroupFacts, partitions: Partitions, worst: PartitionProgress) -> str:
    """State how many records wait, for how long the commit has stood, and the age of the oldest."""
    sentences = [f"In {names_of(partitions)}, {records_wait(partitions)}."]
    name = names_of([worst])
    if worst.commit_age_ms >= 1000:
        client = f" on client {worst.owner.client_id!r}" if worst.owner else ""
        sentences.append(f"{name} has not advanced for {period(worst.commit_age_ms)}{client}.")
    if age_ms := facts.record_age_ms(worst):
        sentences.append(f"The next record in {name} is {period(age_ms)} old.")
    return " ".join(sentences)


def blocked(facts: GroupFacts) -> Findings:
    """An open transaction hides the waiting records from consumers with read_committed."""
    held = [each for each in facts.read if each.is_held_back]
    if facts.is_consuming and held:
        yield max((_blocked_at(facts, each) for each in held), key=lambda each: each.is_warning)


def _blocked_at(facts: GroupFacts, partition: PartitionProgress) -> GroupFinding:
    assert partition.next is not None, partition.tp
    subject, age_ms = "An open transaction", 0
    remedy = "If this persists, run `duolog cluster health`."
    if transaction := partition.transaction:
        name = transaction.transactional_id
        age_ms = facts.now_ms - (transaction.start_time_ms or facts.now_ms)
        subject = f"Transaction {name!r}, open for {period(age_ms)},"
        abort = duolog("transaction abort", argument(name, "ID"))
        remedy = f"Wait for its producer to finish it, or discard its records with {abort}."
    # A new group that reads uncommitted records has had no time to get past the transaction.
    attended_ms = facts.report.presence.time_ms(partition.commit_age_ms)
    has_had_time = not facts.report.activity or attended_ms >= facts.patience_ms / 2
    is_warning = has_had_time and age_ms >= facts.patience_ms
    evidence = (
        f"{subject} is blocking read_committed consumers of {names_of([partition])} at offset "
        f"{partition.next.offset}: {records_wait([partition])}."
    )
    return GroupFinding("blocked" if is_warning else "behind", evidence, remedy, is_warning)


def unassigned(facts: GroupFacts) -> Findings:
    """Records wait in a subscribed partition that no member owns."""
    unowned = [each for each in facts.waiting if not each.owner]
    if facts.is_consuming and unowned:
        evidence = f"No member owns {names_of(unowned)}, where {records_wait(unowned)}."
        evidence += "".join(f" {each.evidence}" for each in mixed_topics(facts))
        remedy = (
            "Subscribe all members to the same topics, or restart them to pick up new partitions."
        )
        is_warning = any(not each.owner for each in facts.stopped)
        yield GroupFinding("unassigned", evidence, remedy, is_warning)


def stalled(facts: GroupFacts) -> Findings:
    """Members have been there, and the commit stays where it is."""
    stopped = [each for each in facts.stopped if each.committed is not None]
    if facts.is_stable:  # during a rebalance, no owner is known
        stopped = [each for each in stopped if each.owner]
    stopped = [each for each in stopped if facts.failed_runs_count(each) < FAILED_RUNS]
    if not stopped:
        return
    worst = max(stopped, key=facts.standstill_ms)
    evidence = _two_facts(facts, stopped, worst) + _peculiarities(worst)
    if facts.owner_advances(worst):
        evidence += (
            " That client is committing other partitions, so it has paused or skipped this one."
        )
    remedy = (
        "Check whether that client is stuck, has paused the partition, or does not commit the "
        "offset after its last record."
    )
    if _has_large_batch(worst):
        remedy = f"{_RAISE_FETCH_LIMIT} {remedy}"
    if _is_one_short(facts):
        evidence += " The committed offset points at the last record instead of past it."
    yield GroupFinding("stalled", evidence, remedy, is_warning=True)


def behind(facts: GroupFacts) -> Findings:
    """Records wait, and are not fresh. No partition has stopped."""
    flowing = _flowing(facts)
    if not flowing or facts.keeps_up(flowing):
        return
    worst = max(flowing, key=lambda each: (facts.standstill_ms(each), facts.record_age_ms(each)))
    oldest = max(flowing, key=facts.record_age_ms)
    evidence, remedy = _two_facts(facts, flowing, worst), ""
    delay_ms = facts.record_age_ms(oldest)

    # One commit does not show that more will follow, so only a recent one counts as progress.
    commit_age_ms = min(each.commit_age_ms for each in flowing)
    if commit_age_ms >= min(_USUAL_COMMIT_GAP_MS, facts.patience_ms / 2):
        remedy = "If no commit follows, check whether that client is stuck."
    elif commit_age_ms < delay_ms / 2:
        evidence += f" The consumers are {period(delay_ms)} behind."
        remedy = (
            "If the delay keeps growing, the consumers are stuck or slower than the producers: "
            "process records faster, or add members (up to one per partition)."
        )
    yield GroupFinding("behind", evidence, remedy)


def keeps_up(facts: GroupFacts) -> Findings:
    """Only fresh records wait, and commits move."""
    flowing = _flowing(facts)
    if flowing and facts.keeps_up(flowing):
        age = period(max(map(facts.record_age_ms, flowing)))
        last = period(min(each.commit_age_ms for each in facts.read))
        evidence = f"The last commit was {last} ago, and {records_wait(flowing)}."
        evidence += f" The oldest is {age} old."
        yield GroupFinding("active", evidence + _remarks(facts))


def _flowing(facts: GroupFacts) -> Partitions:
    """Return the owned partitions with a commit and records, unless another rule has a case."""
    if not facts.is_consuming or _looping(facts):
        return []
    if any(each.owner and each.committed is not None for each in facts.stopped):
        return []
    return [each for each in facts.waiting if each.owner and each.committed is not None]


def _remarks(facts: GroupFacts) -> str:
    """Return what a good status would otherwise hide from a reader of its one line."""
    notes = [*idle_members(facts), *mixed_topics(facts), *left_topics(facts)]
    return "".join(f" {each.evidence}" for each in notes)


def no_commits(facts: GroupFacts) -> Findings:
    """An owned partition has records, and the group has never committed there."""
    fresh = [each for each in facts.waiting if each.owner and each.committed is None]
    if not (facts.is_consuming and fresh):
        return
    evidence = (
        f"The group has no commit for {names_of(fresh)}: {records_wait(fresh)}, not counted as lag."
    )
    if all(_has_asked_for_end(facts, each) for each in fresh):
        evidence += (
            " When it joined, the client asked only for the end, as with auto.offset.reset=latest."
        )
    remedy = f"{SKIPS_OLD_RECORDS} If it is receiving records, check that it commits."
    is_warning = any(each.owner and each.committed is None for each in facts.stopped)
    yield GroupFinding("no-commits", evidence + _runs_without_commit(facts), remedy, is_warning)


def _runs_without_commit(facts: GroupFacts) -> str:
    count = len(facts.report.presence.run_starts)
    if count < FAILED_RUNS or any(each.committed is not None for each in facts.read):
        return ""
    return f" A consumer has started and stopped {counted(count, 'time')} without a commit."


def caught_up(facts: GroupFacts) -> Findings:
    """The members have committed all records."""
    has_records = any(each.end for each in facts.read)
    if not (facts.is_consuming and has_records) or any(each.waiting for each in facts.read):
        return
    evidence = "No records are waiting."
    if any(each.next and each.lag for each in facts.read):
        evidence += " The lag consists of transaction markers or aborted records."
    yield GroupFinding("caught-up", evidence + _remarks(facts))


def all_committed(facts: GroupFacts) -> Findings:
    """The consumers have committed all records, and have ended."""
    if facts.members or not _has_committed_all(facts):
        return
    if overtaken := [each for each in facts.read if each.is_overtaken]:
        evidence = (
            "The group has no members, and no records are waiting. Records in "
            f"{names_of(overtaken)} were deleted before the group committed them."
        )
        yield GroupFinding("no-members", evidence)
    else:
        evidence = "The group has no members, and has committed all records."
        rewind = reset(facts, [], "--to-earliest", risk=_REPEATS)
        remedy = (
            "Consumers in this group receive only new records, regardless of auto.offset.reset. "
            f"To reread the old ones, {rewind}"
        )
        yield GroupFinding("no-members", evidence, remedy)


def _has_committed_all(facts: GroupFacts) -> bool:
    has_records = any(each.end for each in facts.read)
    return has_records and all(each.waiting == 0 for each in facts.read)


def no_members(facts: GroupFacts) -> Findings:
    """No consumer runs. That is normal between the runs of a periodic job."""
    if facts.members or _has_committed_all(facts):
        return
    evidence = "The group has no members."
    remedy = "Start a consumer, unless the application assigns partitions manually."
    if facts.read and all(each.end is not None for each in facts.read):
        evidence = f"The group has no members, and {records_wait(facts.read)}."
    if timed := [each for each in facts.waiting if each.is_timed]:
        evidence += f" The oldest is {period(max(map(facts.record_age_ms, timed)))} old."
        if facts.report.activity:
            age_ms = min(each.commit_age_ms for each in facts.read)
            evidence += f" No committed offset has advanced for {period(age_ms)}."
    if runs := _runs_without_commit(facts):
        evidence += runs
        remedy = (
            "If its topics contain records, check the consumer's log: it may be crashing on the "
            f"first one, or exiting before it commits. {SKIPS_OLD_RECORDS}"
        )
    elif _looping(facts):
        remedy = ""
    elif ending := _fruitless_run(facts):
        evidence += ending
        remedy = (
            f"If it should have received records, check the consumer's log for errors. {remedy}"
        )

    committed = [each for each in facts.waiting if each.committed is not None]
    if overtaken := [each for each in committed if each.is_overtaken]:
        remedy = (
            f"The committed offset of {names_of(overtaken)} is before the log's start, so a "
            "consumer skips the waiting records unless it has auto.offset.reset=earliest. Set "
            f"that first. {remedy}"
        ).strip()
    yield GroupFinding("no-members", evidence, remedy)


def _fruitless_run(facts: GroupFacts) -> str:
    """Describe the last consumer if it has ended without a commit of the records that wait."""
    if not facts.changes or facts.changes[-1].kind not in DEPARTURES:
        return ""
    last = facts.changes[-1]
    duration_ms = facts.membership_ms(last)
    if duration_ms is None:
        return ""
    join_ms = last.age_ms + duration_ms
    has_committed = any(each.commit_age_ms <= join_ms for each in facts.read)
    had_work = [each for each in facts.waiting if facts.record_age_ms(each) > last.age_ms]
    if has_committed or (facts.read and not had_work):
        return ""
    text = (
        f" Its last consumer, client {last.client_id!r}, stopped after {period(duration_ms)} "
        f"without a commit: {last.reason.rstrip('.')}."
    )
    return text + "".join(map(_peculiarities, had_work[:1]))
