"""`duolog topic copy`, which stores each committed record of a topic once in another one.

A copy reads its records twice: first for the plan, then to write them.
"""

import argparse
from collections import deque
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from duolog import AuthorizationError
from duolog.admin.batches import Brokers
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.errors import UnknownTopicOrPartitionError
from duolog_protocol.remedies import render, topic_change
from duolog_runtime.settings.problems import UsageError

from ...operations.phrases import counted
from ...operations.plans import ChangePlan
from ...operations.records.copy_planner import CopyPlanner, CopyTally
from ...operations.records.copy_routes import CopyOptions
from ...operations.records.copying import Copier, copier_of
from ...operations.records.schema_copy import PARTS, Registries, SchemaCopy
from ...operations.records.tables import RecordTable
from ...operations.records.targets import read_facts
from ...operations.records.topic_clone import Clone, plan_clone
from ...operations.records.windows import Batch
from ...operations.records.write_check import CopyPlan, plan_write
from ..admin.layout import retried
from ..common.consent import carry_out
from ..common.notices import say, warn
from ..common.other_cluster import OtherCluster, other_cluster
from ..common.waiting import connected
from ..interrupts import before_termination
from ..remedies import CONTEXT
from .committed_records import CommittedRecords, SourceOptions, add_selection, opened_source
from .produce_check import add_partitioner
from .schema_options import registries_for

_NEW_TOPIC_SECONDS: Final = 10


def add_copy(copy: argparse.ArgumentParser) -> None:
    """Add the arguments of the subcommand."""
    add_selection(copy)
    copy.set_defaults(action=_copy)
    copy.add_argument(
        "target",
        nargs="?",
        metavar="TARGET",
        help="topic to copy to; if it doesn't exist, it is created with the source's partition "
        "count and settings (default with --to: the source's name)",
    )
    copy.add_argument(
        "--to",
        metavar="PROFILE|HOST:PORT",
        help="cluster of the target; only a profile can give it a login (default: the source's)",
    )
    copy.add_argument(
        "--to-registry",
        metavar="URL",
        help="schema registry of the target, to which the records' schemas are copied (default: "
        "that of the --to profile)",
    )
    copy.add_argument(
        "--to-origin",
        action="store_true",
        help="send each dead letter back to the original topic named in its headers, instead of to "
        "TARGET",
    )
    copy.add_argument(
        "--again",
        action="store_true",
        help="copy without receipts and transactions, even the records that were copied before",
    )
    copy.add_argument(
        "--no-records", action="store_true", help="create TARGET without copying any records"
    )
    text = "show the plan and any warnings without writing anything"
    copy.add_argument("--dry-run", action="store_true", help=text)
    copy.add_argument(
        "--ignore",
        action="append",
        default=[],
        choices=["partition", "timestamp", "key-schema", "value-schema"],
        help="don't preserve this field of the source records, or don't map the schema ids of "
        "their keys or values; repeatable",
    )
    add_partitioner(copy)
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
        help="copy only these offset ranges (END is exclusive); repeatable",
    )


def _choices(options: argparse.Namespace) -> CopyOptions:
    target = options.target
    if options.to and not (target or options.to_origin):
        target = options.source.partition(":")[0]
    if bool(target) == options.to_origin:
        raise UsageError("TARGET", target or "", "specify either TARGET or --to-origin")
    return CopyOptions(
        target or None,
        keeps_partitions="partition" not in options.ignore,
        keeps_timestamps="timestamp" not in options.ignore and not options.to_origin,
        partitioner=options.partitioner,
        codec=options.compression,
        repeats=options.again or options.no_records,
    )


async def _copy(options: argparse.Namespace) -> None:
    choices = _choices(options)
    other = None if options.to is None else other_cluster("--to", options.to)
    async with opened_source(SourceOptions.of(vars(options))) as records, AsyncExitStack() as stack:
        source = await read_facts(records.admin, records.topic)
        admin, is_elsewhere = records.admin, False
        if other is not None:
            admin = Brokers(**other.connection.client_arguments)
            await stack.enter_async_context(connected(admin, other.connection.bootstrap_servers))
            is_elsewhere = not await _has_topic(admin, source.name, source.topic_id)
        if choices.target == source.name and not is_elsewhere:
            rule = f"TARGET must differ from the source topic, but both are {source.name!r}"
            raise UsageError("TARGET", source.name, rule)

        def new_run() -> _CopyRun:
            return _CopyRun(options, records, CopyPlanner(admin, source, choices), other, stack)

        if options.dry_run:
            run = new_run()
            run.print_plan(await run.check(is_elsewhere=is_elsewhere))
        else:
            await carry_out(
                lambda: new_run().check(is_elsewhere=is_elsewhere), is_confirmed=options.yes
            )


async def _has_topic(admin: Brokers, name: str, topic_id: str) -> bool:
    """Recognize the source's own cluster. Many Compose files give all clusters the same id."""
    try:
        (topic,) = await admin.describe_topics(name)
    except UnknownTopicOrPartitionError, AuthorizationError:
        return False
    return bool(topic_id) and topic.topic_id == topic_id


class _HasSchemasError(Exception):
    """Ends the reading of whole batches, because a schema's id may have to change."""


class _CopyRun:
    """One run of the command: `check`, and then `print_plan` or the plan's step."""

    def __init__(
        self,
        options: argparse.Namespace,
        records: CommittedRecords,
        planner: CopyPlanner,
        other: OtherCluster | None,
        stack: AsyncExitStack,
    ) -> None:
        self._options = options
        self._records = records
        self._planner = planner
        self._stack = stack
        self._connection = options.connection if other is None else other.connection
        self._target_registry = options.to_registry or (other and other.registry)
        self._context = CONTEXT.get() if other is None else other.context
        self._clone: Clone | None = None
        self._schemas = SchemaCopy(records.topic, ())
        self._registries: Registries | None = None
        self._plan: CopyPlan
        self._gaps: list[str] = []

    async def check(self, *, is_elsewhere: bool) -> ChangePlan:
        """Make the plan, and change nothing. Raises Error."""
        options, planner = self._options, self._planner
        if self._target_registry:
            has_other_registry = self._target_registry != options.registry
        else:
            has_other_registry = is_elsewhere
        if has_other_registry:
            parts = [part for part in PARTS if f"{part}-schema" not in options.ignore]
            self._schemas = SchemaCopy(self._records.topic, parts)

        async def add(table: RecordTable) -> None:
            if not (has_other_registry and self._schemas.concerns(table)):
                await planner.add_table(table, may_change_keys=has_other_registry)
                return
            for topic, copies in (await planner.add(table.records(), may_change_keys=True)).items():
                for copy in copies:
                    self._schemas.add(copy.record, topic)

        await planner.start()
        await self._find_target(is_elsewhere=is_elsewhere)
        self._gaps = await planner.gaps(self._records.admin, self._records.ends)
        if options.dry_run or not self._is_complete:  # a narrower copy may have left them out
            for gap in self._gaps:
                warn(gap)
            self._gaps = []
        if not await self._check_batches(has_other_registry=has_other_registry):
            await self._records.read("checking", add)
        self._records.say_notes()
        self._plan = await planner.plan(self._records.reader.codecs)

        # A command in a remedy must reach the target's cluster, and not the source's.
        for_target = partial(render, context=self._context)
        plan = plan_write(planner.targets.values(), self._plan.warnings, for_target)
        if self._schemas.is_needed:
            plan.losses += await self._check_schemas()
        plan.add(planner.options.target or planner.source.name, self._apply)
        return plan

    @property
    def _is_complete(self) -> bool:
        """Whether the copy takes all records of its partitions."""
        return self._records.has_whole_batches and not self._options.offsets

    async def _check_batches(self, *, has_other_registry: bool) -> bool:
        """Plan a copy that changes no record. Returns False if this one may."""
        planner, reader = self._planner, self._records.reader
        if not (self._records.has_whole_batches and planner.unchanged_target):
            return False

        async def add(batches: deque[Batch]) -> None:
            tables = reader.tables(batches)
            if has_other_registry and any(map(self._schemas.concerns, tables)):
                raise _HasSchemasError
            for table in reader.tables(planner.add_batches(batches)):
                await planner.add_table(table)

        try:
            await self._records.read_batches("checking", add)
        except _HasSchemasError:
            planner.start_over()
            return False
        return True

    def _topic_for(self, record: Record) -> str:
        return self._planner.options.topic_for(record) or ""

    async def _find_target(self, *, is_elsewhere: bool) -> None:
        planner, name = self._planner, self._planner.options.target
        if name is None:
            return
        if self._options.no_records or name not in await planner.admin.list_topics():
            keeps_timestamps = planner.options.keeps_timestamps and not self._options.no_records
            self._clone = await plan_clone(
                self._records.admin,
                planner.source,
                planner.admin,
                name,
                is_elsewhere=is_elsewhere,
                keeps_timestamps=keeps_timestamps,
            )
            planner.expect_new(self._clone.facts)
            if dropped := ", ".join(self._clone.dropped):
                say(f"{name} doesn't get these settings, which don't suit its cluster: {dropped}")
            return

        target = await planner.read_target(name)
        reason = ""
        if target.facts.partitions_count != planner.source.partitions_count:
            reason = "has a different number of partitions"
        elif await planner.follow_keys(self._records.admin, target):
            reason = "keeps its keys in other partitions"
        if reason:
            partitioner = planner.options.partitioner or target.keys.partitioner
            say(f"{name} {reason}, so records are repartitioned by key, using {partitioner}")

    async def _check_schemas(self) -> list[str]:
        urls = {"-r": self._options.registry, "--to-registry": self._target_registry}
        if missing := [flag for flag, url in urls.items() if not url]:
            raise self._schemas.refusal_without(missing)
        self._registries = await self._stack.enter_async_context(registries_for(*urls.values()))
        return await self._schemas.plan(self._registries)

    def print_plan(self, plan: ChangePlan) -> None:
        """Print what the plan would do."""
        for loss in plan.losses:
            warn(loss)
        if subjects := self._schemas.missing_subjects:
            print(f"would register {counted(len(subjects), 'schema')}")
        if self._clone is not None:
            print(f"would create {self._clone.topic.name}")
        for name, target in self._planner.targets.items():
            count = counted(target.copies.count, "record")
            print(f"would copy {count} to {name}, with compression {self._plan.codec}")
        if not self._planner.targets:
            print("would copy 0 records")
        if count := _earlier(self._planner.tally):
            print(f"would skip {count}")
        for omission in self._planner.tally.omissions():
            say(omission)

    async def _apply(self) -> None:
        tally = self._planner.tally
        if tally.count:
            # The receipts come first, because they need the most permissions.
            arguments = self._connection.client_arguments
            async with copier_of(self._planner, self._plan.codec, arguments) as copier:
                await self._prepare_target()
                await self._write(copier)
            tally = copier.tally
        else:
            await self._prepare_target()
            if not self._options.no_records:
                _report(tally)
        self._records.require_complete(self._gaps + tally.omissions())

    async def _prepare_target(self) -> None:
        if self._registries and (count := await self._schemas.register(self._registries.target)):
            print(f"registered {counted(count, 'schema')}", flush=True)
        if self._clone is not None:
            admin, name = self._planner.admin, self._clone.topic.name
            await admin.create_topics(self._clone.topic)
            print(f"created {name}", flush=True)
            if (
                self._planner.source.settings.sets_timestamps
                != self._clone.facts.settings.sets_timestamps
            ):
                change = topic_change(name, "-c", "message.timestamp.type=LogAppendTime")
                text = f"{name} keeps the copies' timestamps; after the last copy, run {change}"
                say(render(text, self._context))
            (created,) = await retried(lambda: admin.describe_topics(name), _NEW_TOPIC_SECONDS)
            self._planner.targets[name].facts.topic_id = created.topic_id

    async def _write(self, copier: Copier) -> None:
        def rewrite(record: Record) -> Record:
            return self._schemas.rewritten(record, self._topic_for(record))

        async def send(table: RecordTable) -> None:
            if self._schemas.is_needed:
                await copier.send(table.records(), rewrite)
            else:
                await copier.send_table(table)

        def report_stop() -> None:
            _report(copier.tally)
            self._records.say_notes()
            if not self._planner.options.repeats:
                say("the copy has stopped; to continue it, repeat the command")

        is_unchanged = self._records.has_whole_batches and not self._schemas.is_needed
        try:
            with before_termination(report_stop):
                if is_unchanged and copier.takes_batches:
                    send_batches = partial(copier.send_batches, reader=self._records.reader)
                    await self._records.read_batches("copying", send_batches)
                else:
                    await self._records.read("copying", send, is_merged=self._plan.is_merged)
                target = self._planner.targets.get(self._planner.options.target or "")
                if target and self._is_complete and not self._records.reader.has_skipped:
                    copier.cover(target.facts, self._records.ends)
                await copier.flush()
        except BaseException:
            report_stop()
            raise
        _report(copier.tally)


def _report(tally: CopyTally) -> None:
    print(f"copied {counted(tally.count, 'record')}", flush=True)
    if count := _earlier(tally):
        print(f"skipped {count}", flush=True)


def _earlier(tally: CopyTally) -> str:
    if not tally.earlier_count:
        return ""
    return f"{counted(tally.earlier_count, 'record')} already copied (--again copies everything)"
