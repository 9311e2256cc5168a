"""`duolog group reset-offsets`: choose new offsets for a group, show them, and set them.

The flags are those of `kafka-consumer-groups.sh --reset-offsets`.
"""

import argparse
import json
import re
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from duolog import Admin, TopicPartition
from duolog.admin import any_group
from duolog.arguments import exact_ms
from duolog.values import OffsetSpec
from duolog_protocol.errors import Error, UnknownTopicOrPartitionError
from duolog_runtime.settings.problems import UsageError

from ...operations.group_plans import plan_reset
from ...operations.resets import nearest_offsets
from ...operations.samples import Offsets
from ...operations.topics import require_partitions
from ...units import duration_ms
from ..common import table
from ..common.consent import add_consent, add_fingerprint, carry_out, print_next_step
from ..common.notices import say
from ..common.partial_results import in_parts
from ..common.times import DOUBTFUL_MS, TIME_HELP, ago_ms, time_ms, time_text
from ..common.waiting import admin_of
from .offset_arguments import FORM, named_offsets, offset_words
from .offset_files import read_offsets_file


class Change(NamedTuple):
    """The offset of one partition before and after."""

    topic: str
    partition: int
    committed: int | None
    new: int


class ResetTarget(NamedTuple):
    """The options that choose the new offsets. Without any, these are the ends of the logs."""

    to_earliest: bool = False
    to_offset: int | None = None
    shift_by: int | None = None
    to_datetime: str | None = None
    by_duration: str | None = None
    from_group: str | None = None
    from_file: str | None = None
    topics: Sequence[str] = ()
    execute: bool = False


def add_reset(to: argparse.ArgumentParser) -> None:
    """Add the arguments of `reset-offsets`."""
    to.add_argument("group", metavar="GROUP", help="id of the group")
    to.add_argument(
        "topics",
        nargs="*",
        metavar="TOPIC[:PARTITION,...]",
        help="topics or partitions to reset (default: all that have a committed offset); "
        f"{FORM} also gives their new offsets",
    )
    where = to.add_mutually_exclusive_group()
    where.add_argument("--to-earliest", action="store_true", help="reset to the earliest offset")
    where.add_argument("--to-latest", action="store_true", help="reset to the latest offset")
    where.add_argument("--to-offset", type=int, metavar="N", help="reset to offset N")
    where.add_argument(
        "--shift-by",
        type=int,
        metavar="N",
        help="move the committed offset forward by N, or back if N is negative",
    )
    where.add_argument(
        "--to-datetime",
        metavar="TIME",
        help=f"reset to the first record at or after this time; {TIME_HELP}",
    )
    where.add_argument(
        "--by-duration",
        metavar="DURATION",
        help="reset to the offset from this long ago, for example 30m, 1d2h or PT30M",
    )
    where.add_argument("--from-group", metavar="GROUP", help="copy the offsets of another group")
    where.add_argument(
        "--from-file",
        metavar="FILE",
        help="read the offsets from a file written by `export-offsets`; - means stdin",
    )
    to.add_argument(
        "--execute", action="store_true", help="apply the new offsets instead of only showing them"
    )
    add_consent(to)
    add_fingerprint(to)
    to.set_defaults(action=reset_offsets)


async def reset_offsets(options: argparse.Namespace) -> None:
    """Show the new offsets of a group, and set them with `--execute`."""
    target = ResetTarget._make(getattr(options, each) for each in ResetTarget._fields)
    has_choice = options.to_latest or target._replace(topics=(), execute=False) != ResetTarget()
    choices = "the options --to-..., --from-..., --shift-by and --by-duration"
    named = named_offsets(options.topics, choices, has_choice=has_choice)
    timestamp_ms = timestamp_of(target)
    if timestamp_ms is not None:
        text = f"the group will resume with the records from {time_text(timestamp_ms)}"
        say(text, as_json=options.json)

    group = options.group
    async with admin_of(options.connection) as admin:
        if named is not None:
            target = target._replace(topics=())
        changes = await _choose(admin, group, target, timestamp_ms, named)
        offsets = _new_offsets(changes)
        is_copy = bool(target.from_group or target.from_file)
        make_plan = partial(plan_reset, admin, group, offsets, is_copy=is_copy)
        if options.execute:
            await carry_out(
                make_plan,
                is_confirmed=options.yes,
                previewed=options.fingerprint,
                on_done=partial(say, as_json=options.json),
            )
        else:
            plan = await make_plan()

    if options.json:
        print(json.dumps([each._asdict() for each in changes]))
        return
    print(table(["topic", "partition", "committed", "new"], [_row(each) for each in changes]))
    if not options.execute:
        names = [group, *offset_words(offsets)]
        print_next_step("set these offsets", "group reset-offsets --execute", names, plan)


async def reset(
    admin: Admin, group: str, options: ResetTarget, timestamp_ms: int | None
) -> list[Change]:
    """Choose offsets, and set them with `execute`. Like Kafka's script, this has no plan."""
    changes = await _choose(admin, group, options, timestamp_ms, None)
    if options.execute:
        with in_parts(len({each.topic for each in changes}), "duolog group describe GROUP"):
            await any_group.move(admin, group, _new_offsets(changes))
    return changes


async def _choose(
    admin: Admin, group: str, options: ResetTarget, timestamp_ms: int | None, given: Offsets | None
) -> list[Change]:
    committed = await any_group.positions(admin, group)
    if options.from_file is not None:
        given = await read_offsets_file(options.from_file)
    elif options.from_group is not None:
        given = await any_group.positions(admin, options.from_group)
    known = committed if given is None else given
    wanted = await partitions_of(admin, options.topics) if options.topics else sorted(known)
    if given is not None and not (wanted := [each for each in wanted if each in given]):
        raise Error(f"{options.from_group or options.from_file!r} has no offsets to copy")
    if not wanted:
        raise UsageError(
            "GROUP", group, f"group {group!r} has no committed offsets: specify the topics to reset"
        )
    await require_partitions(admin, wanted)
    return await _changes(admin, options, wanted, committed, timestamp_ms, given)


def _new_offsets(changes: Sequence[Change]) -> Offsets:
    return {TopicPartition(each.topic, each.partition): each.new for each in changes}


def _row(change: Change) -> tuple[object, ...]:
    committed = "-" if change.committed is None else change.committed
    return change.topic, change.partition, committed, change.new


async def partitions_of(admin: Admin, topics: Sequence[str]) -> list[TopicPartition]:
    """Return the partitions that the arguments name. Raises ConfigError."""
    found: dict[TopicPartition, None] = {}
    described = await admin.describe_topics(list({x.partition(":")[0]: None for x in topics}))
    partitions = {topic.name: topic.partitions for topic in described}
    for text in topics:
        name, colon, numbers = text.partition(":")
        known = dict.fromkeys(each.partition for each in partitions[name])
        if colon and not re.fullmatch(r"\d+(,\d+)*", numbers):
            raise UsageError(
                "TOPIC", text, f"invalid topic {text!r}: expected TOPIC or TOPIC:PARTITION,..."
            )
        for each in map(int, numbers.split(",")) if colon else known:
            if each not in known:
                raise UnknownTopicOrPartitionError(f"topic {name!r} has no partition {each}")
            found[TopicPartition(name, each)] = None
    return list(found)


async def _changes(
    admin: Admin,
    options: ResetTarget,
    wanted: Sequence[TopicPartition],
    committed: dict[TopicPartition, int],
    timestamp_ms: int | None,
    given: dict[TopicPartition, int] | None,
) -> list[Change]:
    to: dict[TopicPartition, int] | int = OffsetSpec.LATEST
    if given is not None:
        to = given
    elif options.to_earliest:
        to = OffsetSpec.EARLIEST
    elif options.to_offset is not None:
        to = dict.fromkeys(wanted, options.to_offset)
    elif options.shift_by is not None:
        for tp in [each for each in wanted if each not in committed]:
            rule = f"--shift-by needs a committed offset, but {tp.topic}-{tp.partition} has none"
            rule += ": use --to-offset instead"
            raise UsageError("--shift-by", options.shift_by, rule)
        to = {tp: committed[tp] + options.shift_by for tp in wanted}
    elif timestamp_ms is not None:
        at_time = await admin.list_offsets(dict.fromkeys(wanted, to := exact_ms(timestamp_ms)))
        _check_digits(options.to_datetime, timestamp_ms, [x.timestamp for x in at_time.values()])
    new = await nearest_offsets(admin, wanted, to)
    return [Change(*tp, committed.get(tp), new[tp]) for tp in wanted]


def _check_digits(text: str | None, timestamp_ms: int, found_ms: Sequence[int]) -> None:
    """Refuse digits such as 260131, which count as ms in the 1970s, unless records are that old."""
    is_small = (text or "").strip().removeprefix("@") == str(timestamp_ms)
    first_ms = min((each for each in found_ms if each >= 0), default=0)
    if is_small and 0 < timestamp_ms < DOUBTFUL_MS <= first_ms:
        rule = (
            f"--to-datetime {text} means {time_text(timestamp_ms)}, which is implausibly early: "
            "use a date such as 2026-01-31T08:00:00, or --to-earliest"
        )
        raise UsageError("--to-datetime", text, rule)


def timestamp_of(options: ResetTarget) -> int | None:
    """Return the time that the options name, in ms since 1970. Raises ConfigError."""
    if options.to_datetime is not None:
        return time_ms("--to-datetime", options.to_datetime)
    if options.by_duration is not None:
        return ago_ms(duration_ms("--by-duration", options.by_duration))
    return None
