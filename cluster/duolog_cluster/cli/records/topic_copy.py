"""`duolog topic copy` and `duolog topic count`, which read the committed records of a topic.

A copy reads its records twice: first for the plan, then to write them.
"""

from __future__ import annotations

import argparse
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from duolog import Error, Producer
from duolog.admin.batches import MAX_BATCH_BYTES, Brokers
from duolog_runtime.problems import UsageError

from ...operations.own_state import losses_of_writing
from ...operations.phrases import counted
from ...operations.plans import ChangePlan
from ...operations.records.copy_plan import CopyPlan, place_of
from ...operations.records.copy_planner import CopyPlanner, read_facts
from ...operations.records.copy_routes import PARTITIONERS, CopyOptions
from ...operations.records.copying import Copier
from ...operations.topics import clone
from ..admin.group_offsets import partitions_of
from ..common.consent import carry_out
from ..common.notices import say, say_command, warn
from ..common.times import TIME_HELP, time_ms
from ..common.waiting import connected
from ..interrupts import before_termination
from .committed_records import CommittedRecords, committed_ranges
from .continuation import continuation, parse_ranges
from .schema_options import serde_for
from .search import add_search, selection_of


def add_copy(copy: argparse.ArgumentParser, count: argparse.ArgumentParser) -> None:
    """Add the arguments of both subcommands."""
    for each in (copy, count):
        each.add_argument("source", metavar="TOPIC[:PARTITION,...]", help="the topic to read")
        each.add_argument("--since", metavar="TIME", help=f"start at this time; {TIME_HELP}")
        each.add_argument("--until", metavar="TIME", help="stop before this time")
        add_search(each)
        each.add_argument(
            "-r",
            "--registry",
            metavar="URL",
            help="schema registry used to decode records for searching and filtering",
        )
    count.set_defaults(action=_count, offsets=[], no_records=False)
    copy.set_defaults(action=_copy)
    text = (
        "topic to copy to; if it doesn't exist, it is created with the source's partition count, "
        "replication factor and settings"
    )
    copy.add_argument("target", nargs="?", metavar="TARGET", help=text)
    text = (
        "send each dead letter back to the original topic named in its headers, instead of to "
        "TARGET"
    )
    copy.add_argument("--to-origin", action="store_true", help=text)
    copy.add_argument(
        "--no-records", action="store_true", help="create TARGET without copying any records"
    )
    text = "show the plan and any warnings without writing anything"
    copy.add_argument("--dry-run", action="store_true", help=text)
    copy.add_argument(
        "--ignore",
        action="append",
        default=[],
        choices=["partition", "timestamp"],
        help="don't preserve this field of the source records; repeatable",
    )
    copy.add_argument(
        "--partitioner",
        choices=list(PARTITIONERS),
        default="murmur2",
        help="hash function for repartitioning by key; librdkafka uses crc32 (default: murmur2, "
        "as in Kafka's Java client)",
    )
    copy.add_argument(
        "--compression",
        choices=["none", "gzip", "snappy", "lz4", "zstd"],
        help="compression codec for the copied records (default: a codec that the topics already "
        "use, so that existing consumers can read the records)",
    )
    copy.add_argument(
        "--offsets",
        action="append",
        default=[],
        metavar="PARTITION:START-END,...",
        help="copy only these offset ranges (END is exclusive), to resume an interrupted copy; "
        "repeatable",
    )


@asynccontextmanager
async def _opened(options: argparse.Namespace) -> AsyncIterator[tuple[Brokers, CommittedRecords]]:
    since_ms = None if options.since is None else time_ms("--since", options.since)
    until_ms = None if options.until is None else time_ms("--until", options.until)
    admin = Brokers(**options.connection.client_arguments)
    async with serde_for(options.registry) as serde, connected(admin, options.bootstrap_servers):
        selection = await selection_of(options.search, options.filter, serde)
        partitions = await partitions_of(admin, [options.source])
        if options.offsets:
            ranges = parse_ranges(options.offsets, {each.partition for each in partitions})
        elif options.no_records:
            ranges = {}
        else:
            ranges = await committed_ranges(admin, partitions, since_ms, until_ms)
        yield admin, CommittedRecords(admin, selection, partitions[0].topic, ranges, since_ms)


async def _count(options: argparse.Namespace) -> None:
    async with _opened(options) as (_, records):
        count = 0

        async def add(group: Sequence[object]) -> None:
            nonlocal count
            count += len(group)

        records.require_complete(await records.read("counting", add))
        print(count)


def _choices(options: argparse.Namespace) -> CopyOptions:
    if bool(options.target) == options.to_origin:
        raise UsageError("TARGET", options.target or "", "specify either TARGET or --to-origin")
    if options.target == options.source.partition(":")[0]:
        raise UsageError(
            "TARGET",
            options.target,
            f"TARGET must differ from the source topic, but both are {options.target!r}",
        )
    if options.offsets and options.until is not None:
        raise UsageError("--until", options.until, "--until cannot be combined with --offsets")
    return CopyOptions(
        options.target or None,
        keeps_partitions="partition" not in options.ignore,
        keeps_timestamps="timestamp" not in options.ignore and not options.to_origin,
        partitioner=options.partitioner,
        codec=options.compression,
        is_continued=bool(options.offsets),
    )


async def _copy(options: argparse.Namespace) -> None:
    choices = _choices(options)
    async with _opened(options) as (admin, records):
        planner = CopyPlanner(admin, await read_facts(admin, records.topic), choices)
        new_topic = await _find_target(admin, planner, must_be_new=options.no_records)
        plan = planner.plan((await records.read("checking", planner.add)).codecs)
        records.say_notes()
        for each in plan.warnings:
            warn(each.text)
        if options.dry_run:
            _print_plan(planner, plan, new_topic)
            return
        losses = [loss for name in planner.targets for loss in losses_of_writing(name)]
        await carry_out(ChangePlan(losses=losses), is_confirmed=options.yes)
        if new_topic:
            (source,) = await admin.describe_topics(records.topic)
            await clone(admin, source, new_topic)
            print(f"created {new_topic}", flush=True)
        if options.no_records:
            return
        settings = {"max_request_size": MAX_BATCH_BYTES, "compression_type": plan.codec}
        producer = Producer(**options.connection.client_arguments | settings)
        async with connected(producer, options.bootstrap_servers):
            copier = Copier(producer, planner.source, planner.targets, choices)
            await _write(records, copier, plan, options.words)


async def _find_target(admin: Brokers, planner: CopyPlanner, *, must_be_new: bool) -> str | None:
    """Tell the planner about the named target. Returns its name if it must be created."""
    name = planner.options.target
    if name is None:
        return None
    if must_be_new or name not in await admin.list_topics():
        planner.expect_clone(name)
        return name
    target = await planner.read_target(name)
    if target.facts.partitions_count != planner.source.partitions_count:
        partitioner = planner.options.partitioner
        say(
            f"{name} has a different number of partitions, so records are repartitioned by key, "
            f"using {partitioner}"
        )
    return None


def _print_plan(planner: CopyPlanner, plan: CopyPlan, new_topic: str | None) -> None:
    if new_topic:
        print(f"would create {new_topic}")
    for name, target in planner.targets.items():
        count = counted(target.copies.count, "record")
        print(f"would copy {count} to {name}, with compression {plan.codec}")
    if not planner.targets:
        print("would copy 0 records")


async def _write(
    records: CommittedRecords, copier: Copier, plan: CopyPlan, words: Sequence[str]
) -> None:
    def report_stop() -> None:
        _report_stop(records, copier, words)

    try:
        with before_termination(report_stop):
            scan = await records.read("copying", copier.send, is_merged=plan.is_merged)
    except BaseException:
        report_stop()
        raise
    print(f"copied {counted(copier.count, 'record')}")
    records.require_complete(scan)
    if copier.without_origin:
        raise Error(_left_out(copier))


def _left_out(copier: Copier) -> str:
    count = counted(copier.without_origin, "record")
    return f"skipped {count} with no dead_letter.topic header"


def _report_stop(records: CommittedRecords, copier: Copier, words: Sequence[str]) -> None:
    """Print where the copy has stopped, and the command that continues it."""
    print(f"copied {counted(copier.count, 'record')}", flush=True)
    # The next run begins after these records, so it cannot report them.
    records.say_notes()
    if copier.without_origin:
        say(_left_out(copier))
    left = records.ranges_from(copier.next_offsets)
    if not left:
        return
    partition, first = next(iter(left.items()))
    place = f"offset {first.start} of {records.topic}-{partition}"
    if stopped_at := copier.first_unstored:
        place = place_of(stopped_at)
    say(
        f"the copy stopped at {place}. Resume it with this command, which may duplicate some "
        "records:"
    )
    say_command(continuation(words, left, records.since_ms))
    if stopped_at and copier.is_refused:
        after = {stopped_at.partition: stopped_at.offset + 1}
        if rest := records.ranges_from(copier.next_offsets | after):
            say("to skip that record and resume, run:")
            say_command(continuation(words, rest, records.since_ms))
