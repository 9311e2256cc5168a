"""`duolog aside`: list, read, restore and delete set-aside records.

These are records that a broker has removed from a log, for example after an unclean election, and
has kept in a separate directory instead of deleting them.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from duolog import Admin, Consumer, Producer
from duolog.admin.batches import Brokers
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.broker.set_aside_messages import SetAsideCopy
from duolog_protocol.errors import Error
from duolog_protocol.remedies import duolog
from duolog_runtime.clocks import RealClock

from ...operations.cluster_state import counted, read_state
from ...operations.plans import ChangePlan, Figure
from ...operations.records.copy_routes import CopyOptions
from ...operations.records.record_lines import line_of
from ...operations.records.targets import read_target
from ...operations.records.write_check import batch_bytes, check_write, place_of, plan_write
from ...operations.restore import Restore
from ...operations.restore_plan import RecordStatus
from ...operations.samples import calls_of
from ...operations.set_aside import delete_copy, list_copies, read_copy
from ...operations.topic_settings import read_topic_settings
from ..common import add_bootstrap, parser, run_async, sentence, table
from ..common.consent import add_consent, add_fingerprint, carry_out, print_next_step
from ..common.notices import say, warn
from ..common.waiting import admin_of
from ..output import print_line
from ..remedies import rendered

_TIMEOUT_SECONDS: Final = 30.0
_MAX_RECORD_BYTES: Final = 64 << 20
"""The topic's `max.message.bytes` is the limit that matters."""


def run(words: Sequence[str]) -> int:
    """Run one subcommand."""
    options = _parser().parse_args(words)
    run_async(options.action(options))
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "aside", "List, restore, read and delete the records that brokers have set aside."
    )
    verbs = command.add_subparsers(required=True, metavar="list|restore|read|delete")

    def subcommand(name: str, text: str, more: str) -> argparse.ArgumentParser:
        each = verbs.add_parser(name, help=text, description=f"{sentence(text)} {more}")
        add_bootstrap(each)
        return each

    listing = subcommand(
        "list",
        "list the logs that brokers have set aside instead of deleting them",
        "The 'missing' column shows how many of a copy's records are not in the live partition.",
    )
    listing.add_argument("--json", action="store_true", help="print JSON")
    listing.set_defaults(action=_list)
    restore = subcommand(
        "restore",
        "restore missing records from a log that was set aside (dry run without --execute)",
        "Restored records get new offsets. Newer values in compacted topics and newer group "
        "offsets are never overwritten, and uncommitted transactions are skipped.",
    )
    restore.add_argument(
        "--execute", action="store_true", help="restore the records instead of only counting them"
    )
    add_fingerprint(restore)
    restore.set_defaults(action=_restore)
    read = subcommand(
        "read",
        "print the records in a set-aside copy as JSON lines",
        "The output includes aborted records, and records that are still in the partition.",
    )
    read.set_defaults(action=_read)
    delete = subcommand(
        "delete",
        "permanently delete a set-aside copy",
        "The command asks first if the copy has records that the partition lacks.",
    )
    add_consent(restore, delete)
    delete.set_defaults(action=_delete)
    for each in (restore, read, delete):
        each.add_argument("broker", type=int, metavar="BROKER", help="id of the broker")
        each.add_argument(
            "name", metavar="NAME", help="name of the set-aside copy, as shown by `list`"
        )
    return command


async def _list(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        state = await read_state(admin, _TIMEOUT_SECONDS)
        if not state.cluster.brokers:
            raise Error("no broker is registered yet: see `duolog cluster health`")
        ids = sorted({each.node_id for each in state.cluster.brokers} - state.errors.keys())
        rows = [
            (broker_id, copy)
            for broker_id in ids
            for copy in await list_copies(calls_of(admin), broker_id, _TIMEOUT_SECONDS)
        ]
    if options.json:
        print(json.dumps([{"broker": broker_id} | copy._asdict() for broker_id, copy in rows]))
    elif rows:
        cells = [
            (
                broker,
                x.name,
                x.start_offset,
                x.size_bytes,
                "?" if x.missing_count < 0 else x.missing_count,
            )
            for broker, x in rows
        ]
        print(table(["broker", "name", "from offset", "bytes", "missing"], cells))
    if absent := sorted([*state.missing_ids, *state.errors]):
        names = ", ".join(map(str, absent))
        raise Error(
            f"the list is incomplete because some brokers did not respond ({names}): start them "
            "and try again"
        )
    if not (rows or options.json):
        print("nothing is set aside")


async def _find(admin: Admin, options: argparse.Namespace) -> SetAsideCopy:
    ids = sorted(each.node_id for each in (await admin.describe_cluster()).brokers)
    if options.broker not in ids:
        raise Error(f"broker {options.broker} does not run: choose one of {ids}, or start it")
    for each in await list_copies(calls_of(admin), options.broker, _TIMEOUT_SECONDS):
        if each.name == options.name:
            return each
    raise Error(
        f"broker {options.broker} has no copy {options.name!r} among its set-aside (quarantined) "
        "records: run `duolog aside list` to see the names"
    )


async def _read(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        copy = await _find(admin, options)
        with suppress(Error):  # the topic may not exist
            if (await read_topic_settings(admin, copy.topic)).is_compacted:
                say(
                    f"{copy.topic} is compacted, so producing these records can overwrite newer "
                    "values: use `duolog aside restore BROKER NAME`"
                )
        async for record in read_copy(calls_of(admin), options.broker, copy, _TIMEOUT_SECONDS):
            sys.stdout.buffer.write(line_of(record))
    sys.stdout.buffer.flush()


def _restore_of(admin: Admin, options: argparse.Namespace, copy: SetAsideCopy) -> Restore:
    arguments = options.connection.client_arguments
    return Restore(
        admin,
        options.broker,
        copy,
        new_consumer=partial(Consumer, **arguments),
        new_producer=partial(Producer, **arguments, max_request_size=_MAX_RECORD_BYTES),
        timeout=_TIMEOUT_SECONDS,
    )


async def _restore(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        if options.execute:
            make_plan = partial(_plan_restore, admin, options)
            await carry_out(make_plan, is_confirmed=options.yes, previewed=options.fingerprint)
        else:
            await _plan_restore(admin, options)


async def _plan_restore(admin: Brokers, options: argparse.Namespace) -> ChangePlan:
    """Without --execute, this also prints the plan."""
    copy = await _find(admin, options)
    preview, restore = _restore_of(admin, options, copy), _restore_of(admin, options, copy)
    await preview.require_partition()
    target = await read_target(admin, copy.topic)
    target.copies.last_partition = copy.partition
    choices = CopyOptions(copy.topic, has_flags=False)

    def add(record: Record) -> None:
        size_bytes = batch_bytes(record.key, record.value, record.headers)
        time_ms = record.timestamp if record.timestamp >= 0 else None
        target.copies.count_records(
            [size_bytes], [record.key], [time_ms], lambda _: place_of(record)
        )
        target.count_split([record.key], [record.partition])
        target.copies.note_places([record.key], [record.partition])

    async def execute() -> None:
        await restore.run(RealClock().wall_ms(), executes=True)
        _report(options, copy, restore)

    await preview.run(RealClock().wall_ms(), executes=False, on_missing=add)
    plan = plan_write([target], check_write(target, choices))
    plan.losses = [x for x in plan.losses if isinstance(x, Figure)]  # these are its own records
    plan.add(copy.name, execute)
    if not options.execute:
        for loss in plan.losses:
            warn(loss)
        _report(options, copy, preview)
        names = [str(options.broker), copy.name]
        print_next_step("restore them", "aside restore --execute", names, plan)
    return plan


def _report(options: argparse.Namespace, copy: SetAsideCopy, restore: Restore) -> None:
    counts = restore.counts
    missing = counted(counts.pop(RecordStatus.MISSING, 0), "record")
    verb = "restored" if options.execute else "would restore"
    print(f"{verb} {missing} in {copy.topic}-{copy.partition}")
    for status, count in (+counts).items():
        print(f"{counted(count, 'record')} {status.value}")
    if restore.uncommitted_count:
        print(f"uncommitted transactional batches skipped: {restore.uncommitted_count}")
    if restore.notes:
        raise Error("; ".join(restore.notes))
    if options.execute:
        deletion = duolog("aside delete", options.broker, copy.name, risk="this cannot be undone")
        print_line(f"the copy is kept until you run {rendered(deletion)}")


async def _delete(options: argparse.Namespace) -> None:
    async def make_plan() -> ChangePlan:
        copy = await _find(admin, options)
        plan = ChangePlan()
        delete = partial(delete_copy, calls_of(admin), options.broker, copy.name, _TIMEOUT_SECONDS)
        plan.add(copy.name, delete, f"deleted {copy.name}")
        if copy.missing_count and (lost := await _unrestored(_restore_of(admin, options, copy))):
            preview = duolog("aside restore", options.broker, copy.name)
            plan.losses.append(f"{copy.name} may be the only copy of {lost}: see {preview}.")
        return plan

    async with admin_of(options.connection) as admin:
        await carry_out(make_plan, is_confirmed=options.yes)


async def _unrestored(restore: Restore) -> str:
    """Name the records that only a copy has. The broker's count includes restored records."""
    try:
        await restore.run(RealClock().wall_ms(), executes=False)
    except Error:  # the topic may be gone or offline
        return "its records"
    if count := restore.counts[RecordStatus.MISSING]:
        return counted(count, "record")
    return "some records" if restore.notes or restore.uncommitted_count else ""
