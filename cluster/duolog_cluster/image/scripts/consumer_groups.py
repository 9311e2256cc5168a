"""The replacement for Kafka's script `kafka-consumer-groups`.

As in Kafka, it exits with status 0 even if a group does not exist or still has members.
"""

import argparse
import contextlib
import sys
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from duolog import Admin, AuthorizationError, GroupIdNotFoundError, UnknownTopicOrPartitionError
from duolog.admin.any_group import positions
from duolog.values import GroupDescription, GroupListing, GroupMember
from duolog_protocol.errors import NonEmptyGroupError
from kbroker.coordinator.pure.hashing import partition_of

from ...cli.admin.group_offsets import Change, ResetTarget, partitions_of, reset, timestamp_of
from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...cli.output import print_line, printable
from .arguments import ScriptParser, print_table

_ERRORS: Final = "org.apache.kafka.common.errors"
_OFFSETS_HEAD: Final = (
    "GROUP,TOPIC,PARTITION,CURRENT-OFFSET,LOG-END-OFFSET,LAG,CONSUMER-ID,HOST,CLIENT-ID"
)


def run(words: Sequence[str]) -> int:
    """Run the script, and return its exit status. Raises Error."""
    lacking = {"--validate-regex": "`duolog group list` shows the groups"}
    parser = ScriptParser("kafka-consumer-groups", "group", lacking)
    parser.add_actions("--list", "--describe", "--delete", "--reset-offsets", "--delete-offsets")
    parser.add_argument("--group", action="append", default=[])
    parser.add_argument(
        "--topic", action="append", default=[], dest="topics", metavar="TOPIC[:N,N]"
    )
    for flag in ("--state", "--type"):
        parser.add_argument(flag, nargs="?", const="")
    parser.add_argument("--timeout", type=int, metavar="MS", help="has no effect")
    parser.add_flags("--all-groups", "--all-topics", "--members", "--offsets", "--verbose")
    parser.add_flags("--execute", "--dry-run", "--export")
    where = parser.add_mutually_exclusive_group()
    targets = []
    for flag in ("--to-earliest", "--to-latest", "--to-current"):
        targets.append(where.add_argument(flag, action="store_true"))
    for flag in ("--to-offset", "--shift-by"):
        targets.append(where.add_argument(flag, type=int, metavar="N"))
    for flag in ("--to-datetime", "--by-duration", "--from-file"):
        targets.append(where.add_argument(flag))
    parser.set_defaults(from_group=None)
    options = parser.parse(words)
    if options.action != "list" and bool(options.group) == options.all_groups:
        parser.error(f"--{options.action} takes one of --group and --all-groups")
    if options.verbose and not options.members:
        parser.error("--verbose is supported only with --members")
    if options.action == "delete" and options.topics:
        parser.error("--delete deletes whole groups: use --delete-offsets with --topic")
    if options.action == "delete-offsets" and not (options.topics and options.group):
        parser.error("--delete-offsets needs --group and --topic")
    if options.action == "reset-offsets":
        if all(getattr(options, each.dest) is each.default for each in targets):
            parser.error(f"give one of {', '.join(each.option_strings[0] for each in targets)}")
        if not (options.topics or options.all_topics or options.from_file):
            parser.error("--reset-offsets needs --topic or --all-topics")
        if options.execute and options.dry_run:
            parser.error("give only one of --execute and --dry-run")
        if options.from_file and len(options.group) != 1:
            parser.error("--from-file needs exactly one --group")
    run_async(_run(options))
    return 0


async def _run(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        if options.action == "list":
            _list(options, await _listed(admin))
            return
        names = sorted({*options.group}) or [each.group_id for each in await _listed(admin)]
        actions = {"describe": _describe, "delete": _delete, "reset-offsets": _reset}
        await actions.get(options.action, _delete_offsets)(admin, options, names)


async def _listed(admin: Admin) -> list[GroupListing]:
    groups = await admin.list_consumer_groups()
    return [each for each in groups if each.protocol_type in ("consumer", "")]


def _is_wanted(value: str, wanted: str) -> bool:
    """`wanted` has values that are separated by commas. An empty text accepts each value."""
    return not wanted or value.lower() in wanted.lower().replace(" ", "").split(",")


def _list(options: argparse.Namespace, groups: list[GroupListing]) -> None:
    filters = {"TYPE": options.type, "STATE": options.state}
    shown = [column for column, wanted in filters.items() if wanted is not None]
    rows = []
    for group in groups:
        cells = {"TYPE": group.group_type.capitalize(), "STATE": group.state}
        if all(_is_wanted(cells[column], filters[column]) for column in shown):
            rows.append([group.group_id, *(cells[column] for column in shown)])
    if shown:
        print_table(",".join(["GROUP", *shown]), rows)
    else:
        for (name,) in rows:
            print_line(name)


async def _describe(admin: Admin, options: argparse.Namespace, names: list[str]) -> None:
    for name in names:
        try:
            (group,) = await admin.describe_consumer_groups(name)
        except GroupIdNotFoundError:
            print(
                "\nError: Executing consumer group command failed due to "
                f"{_ERRORS}.GroupIdNotFoundException: Group {printable(name)} not found."
            )
            continue
        if group.state == "Empty":
            print(f"\nConsumer group '{printable(name)}' has no active members.", file=sys.stderr)
        elif group.state != "Stable":
            print(f"\nWarning: Consumer group '{printable(name)}' is rebalancing.", file=sys.stderr)
        print()
        if options.state is not None:
            place = await _coordinator(admin, name)
            row = name, place, group.assignor, group.state, len(group.members)
            print_table("GROUP,COORDINATOR (ID),ASSIGNMENT-STRATEGY,STATE,#MEMBERS", [row])
        elif options.members:
            _print_members(group, is_verbose=options.verbose)
        else:
            await _print_offsets(admin, group)


def _owner(member: GroupMember | None) -> tuple[str | None, ...]:
    return (member.member_id, f"/{member.host}", member.client_id) if member else (None,) * 3


async def _print_offsets(admin: Admin, group: GroupDescription) -> None:
    owners = {tp: member for member in group.members for tp in member.assignment}
    lags = await admin.consumer_group_lag(group.group_id)
    if rows := [(group.group_id, *tp, *lag, *_owner(owners.get(tp))) for tp, lag in lags.items()]:
        print_table(_OFFSETS_HEAD, rows)


def _print_members(group: GroupDescription, *, is_verbose: bool) -> None:
    head = "GROUP,CONSUMER-ID,HOST,CLIENT-ID,#PARTITIONS"
    rows = []
    for each in group.members:
        assignment = ";".join(
            f"{topic}:{','.join(str(tp.partition) for tp in partitions)}"
            for topic, partitions in groupby(each.assignment, lambda tp: tp.topic)
        )
        more = (None, assignment, None, None) if is_verbose else ()
        rows.append((group.group_id, *_owner(each), len(each.assignment), *more))
    verbose = ",CURRENT-EPOCH,CURRENT-ASSIGNMENT,TARGET-EPOCH,TARGET-ASSIGNMENT"
    print_table(head + verbose * is_verbose, rows)


async def _coordinator(admin: Admin, group: str) -> str | None:
    """Return the leader of the group's partition; None if the user may not see it."""
    with contextlib.suppress(AuthorizationError, UnknownTopicOrPartitionError):
        (topic,) = await admin.describe_topics("__consumer_offsets")
        leader_id = topic.partitions[partition_of(group, len(topic.partitions))].leader_id
        for each in (await admin.describe_cluster()).brokers:
            if each.node_id == leader_id:
                return f"{each.host}:{each.port}  ({leader_id})"
    return None


async def _reset(admin: Admin, options: argparse.Namespace, names: list[str]) -> None:
    if not (options.execute or options.dry_run):
        text = "WARN: No action will be performed as the --execute option is missing."
        print(text, file=sys.stderr)
    rows = []
    for name in names:
        with contextlib.suppress(GroupIdNotFoundError):  # the reset creates the group
            (group,) = await admin.describe_consumer_groups(name)
            if group.state != "Empty":
                print(
                    f"\nError: Assignments can only be reset if the group '{printable(name)}' is "
                    f"inactive, but the current state is {group.state}."
                )
                continue
        if not (options.topics or options.from_file or await positions(admin, name)):
            continue  # --all-topics selects nothing, and the other groups must follow
        target = ResetTarget._make(getattr(options, each) for each in ResetTarget._fields)
        if options.to_current:
            changes = await _reset_to_current(admin, name, target)
        else:
            changes = await reset(admin, name, target, timestamp_of(target))
        rows += [(name, each.topic, each.partition, each.new) for each in changes]
    if options.export:
        for row in rows:
            print_line(",".join(map(str, row[len(options.group) == 1 :])))
    else:
        print()
        print_table("GROUP,TOPIC,PARTITION,NEW-OFFSET", rows)


async def _reset_to_current(admin: Admin, group: str, target: ResetTarget) -> list[Change]:
    """Keep the committed offsets. As in Kafka, the other partitions get the ends of their logs."""
    planned = await reset(admin, group, target._replace(execute=False), None)
    changes: list[Change] = []
    for shift_by in (0, None):
        chosen = [each for each in planned if (each.committed is None) == (shift_by is None)]
        if topics := [f"{each.topic}:{each.partition}" for each in chosen]:
            part = target._replace(shift_by=shift_by, topics=topics)
            changes += await reset(admin, group, part, None)
    return sorted(changes)


async def _delete(admin: Admin, _options: argparse.Namespace, names: list[str]) -> None:
    failures = {}
    for name in names:
        try:
            await admin.delete_consumer_groups(name)
        except GroupIdNotFoundError:
            failures[name] = "GroupIdNotFoundException: The group id does not exist."
        except NonEmptyGroupError:
            failures[name] = "GroupNotEmptyException: The group is not empty."
    deleted = ", ".join(f"'{each}'" for each in names if each not in failures)
    if not failures:
        print_line(f"Deletion of requested consumer groups ({deleted}) was successful.")
        return
    print("\nError: Deletion of some consumer groups failed:")
    for name, reason in failures.items():
        print_line(f"* Group '{name}' could not be deleted due to: {_ERRORS}.{reason}")
    if deleted:
        print()
        print_line(f"These consumer groups were deleted successfully: {deleted}")


async def _delete_offsets(admin: Admin, options: argparse.Namespace, names: list[str]) -> None:
    partitions = await partitions_of(admin, options.topics)
    for name in names:
        await admin.delete_consumer_group_offsets(name, partitions)
        print_line(f"Request succeeded for deleting offsets from group {name}.")
        print()
        print_table("TOPIC,PARTITION,STATUS", [(*each, "Successful") for each in partitions])
