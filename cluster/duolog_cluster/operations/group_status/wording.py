"""Phrases that several findings share."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from duolog_protocol.remedies import duolog

from ..phrases import counted
from ..samples import GroupFinding
from .facts import GroupFacts, Partitions

SHOWN: Final = 3
"""Maximum number of names in a list."""
SKIPS_OLD_RECORDS: Final = (
    "Without a committed offset, a consumer skips old records unless auto.offset.reset=earliest."
)
CLOSE_AT_EXIT: Final = (
    "If a process exits without closing its consumer, the other members receive nothing until its "
    "session expires. Close the consumer on exit, or lower session.timeout.ms."
)
Findings = Iterator[GroupFinding]


def some(names: Iterable[str]) -> str:
    """Return a text such as "a, b, c and 2 more"."""
    distinct = list(dict.fromkeys(names))
    text = ", ".join(distinct[:SHOWN])
    if len(distinct) > SHOWN:
        text += f" and {len(distinct) - SHOWN} more"
    return text


def argument(name: str, placeholder: str) -> str:
    """Return a name for a command, or the placeholder if the name could change the command."""
    is_plain = name.isprintable() and "`" not in name and not name.startswith("-")
    return name if is_plain else placeholder


def reset(facts: GroupFacts, partitions: Partitions, *mode: object, risk: str) -> str:
    """Return the advice to move the offsets of these partitions, or else all of the group's."""
    numbers: dict[str, list[str]] = {}
    for partition in partitions:
        numbers.setdefault(partition.tp.topic, []).append(str(partition.tp.partition))
    targets = [f"{argument(topic, 'TOPIC')}:{','.join(numbers[topic])}" for topic in numbers]

    group = argument(facts.report.group.group_id, "GROUP")
    risk = f"this is a preview; with --execute, {risk}"
    command = duolog("group reset-offsets", group, *targets, *mode, risk=risk)
    return f"stop the consumers, and run {command}."


def waits_for_disconnected(member_ids: Sequence[str]) -> str:
    """Return a sentence about the members that hold up a rebalance."""
    return (
        f"The rebalance is waiting for member {some(member_ids)}, which has closed its connection "
        "or never asked for its assignment."
    )


def names_of(partitions: Partitions) -> str:
    """Return a text such as "orders-0, orders-1"."""
    return some(f"{each.tp.topic}-{each.tp.partition}" for each in partitions)


def records_wait(partitions: Partitions) -> str:
    """Return a text such as "up to 5 records wait"."""
    count = sum(each.waiting or 0 for each in partitions)
    if not count:
        return "no records are waiting"
    verb = "is waiting" if count == 1 else "are waiting"
    return f"up to {counted(count, 'record')} {verb}"
