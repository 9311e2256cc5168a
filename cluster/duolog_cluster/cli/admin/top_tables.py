"""The text of `duolog top`: tables that fit into the terminal. Uses no connection and no clock."""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rich.cells import cell_len, set_cell_size
from rich.filesize import decimal

from duolog import TopicPartition

from ...operations.cluster_state import MEMBERS
from ...operations.samples import GroupFinding, Sample, growth_of, lags_of
from ...operations.topics import count_bound, summaries
from ..output import printable

MIN_NAME_WIDTH: Final = 12
TEXTS: Final = ("address", "group", "kind", "role", "state", "status", "topic")
"""Columns that are aligned to the left."""
_GAP: Final = "  "
Rows = list[dict[str, Any]]
"""Rows of a table by the names of its columns, which are also the keys in JSON."""


class Column(NamedTuple):
    """A column of a table. The first column of a table always remains."""

    key: str
    title: str
    rank: int = 0
    """If the terminal is too narrow, columns with the highest rank are omitted first."""
    is_size: bool = False
    """Whether the values are bytes."""


class Table(NamedTuple):
    """A table and its rows, the most important ones first."""

    columns: tuple[Column, ...]
    rows: Rows


BROKERS: Final = (
    Column("broker", "broker"),
    Column("address", "address", 1),
    Column("role", "role", 4),
    Column("leads", "leads", 3),
    Column("size_bytes", "logs", 2, is_size=True),
    Column("free_bytes", "disk free", 1, is_size=True),
)
TOPICS: Final = (
    Column("topic", "topic"),
    Column("partitions", "partitions", 3),
    Column("offline", "offline", 4),
    Column("out_of_sync", "out of sync", 5),
    Column("records_per_s", "records/s"),
    Column("records", "records", 1),
    Column("size_bytes", "size", 2, is_size=True),
)
GROUPS: Final = (
    Column("group", "group"),
    Column("topic", "topic", 1),
    Column("state", "state", 3),
    Column("kind", "kind", 5),
    Column("members", "members", 4),
    Column("records_per_s", "records/s", 2),
    Column("lag", "lag"),
    Column("status", "status", 2),
)


def tables(sample: Sample, before: Sample | None, *, internal: bool = False) -> dict[str, Table]:
    """Return the tables of brokers, topics and groups.

    Rates need an earlier sample; without it, they are None. Topics such as `__consumer_offsets` are
    included with `internal`.
    """
    return {
        "brokers": Table(BROKERS, _brokers(sample)),
        "topics": Table(TOPICS, _topics(sample, before, internal=internal)),
        "groups": Table(GROUPS, _groups(sample, before)),
    }


def _brokers(sample: Sample) -> Rows:
    led = Counter([each.leader_id for topic in sample.topics for each in topic.partitions])
    rows: Rows = []
    for broker in sample.cluster.brokers:
        dirs = sample.log_dirs.get(broker.node_id, ())
        free = [each.usable_bytes for each in dirs if each.usable_bytes >= 0]
        role = "controller" if broker.node_id == sample.cluster.controller_id else ""
        sizes = [log.size_bytes for each in dirs for log in each.replicas]
        rows.append(
            {
                "broker": broker.node_id,
                "address": f"{broker.host}:{broker.port}",
                "role": "failing" if broker.node_id in sample.errors else role,
                "leads": led[broker.node_id],
                "size_bytes": sum(sizes) if dirs else None,
                "free_bytes": min(free, default=None),
            }
        )
    assigned = {n for topic in sample.topics for each in topic.partitions for n in each.replicas}
    unknown = dict.fromkeys(each.key for each in BROKERS)
    for missing in assigned - {each.node_id for each in sample.cluster.brokers}:
        rows.append({**unknown, "broker": missing, "role": "down", "leads": led[missing]})
    return sorted(rows, key=lambda row: row["broker"])


def _topics(sample: Sample, before: Sample | None, *, internal: bool) -> Rows:
    shown = [each for each in sample.topics if internal or not each.is_internal]
    rates = _rates(sample, before, sample.ends, None if before is None else before.ends)
    rows: Rows = [
        {
            "topic": topic.name,
            "partitions": topic.partitions,
            "offline": topic.offline,
            "out_of_sync": topic.out_of_sync,
            "unwritable": topic.unwritable,
            "records_per_s": None if rates is None or topic.offsets is None else rates[topic.name],
            "records": topic.offsets,
            "records_bound": count_bound(
                topic, sample.starts, sample.ends, is_compacted=topic.name in sample.compacted
            ),
            "size_bytes": topic.disk_bytes,
        }
        for topic in summaries(
            shown, sample.starts, sample.ends, sample.log_dirs, {}, sample.verdicts, sample.gaps
        )
    ]
    return sorted(rows, key=lambda row: (-(row["records_per_s"] or 0), row["topic"]))


def _groups(sample: Sample, before: Sample | None) -> Rows:
    rows: Rows = []
    for group in sample.groups:
        committed = sample.committed.get(group.group_id, {})
        known = None if before is None else before.committed.get(group.group_id)
        rates = _rates(sample, before, committed, known)
        lags = dict.fromkeys([tp.topic for tp in committed], 0)
        for tp, behind in lags_of(committed, sample.ends, sample.gaps).items():
            lags[tp.topic] += behind
        unknown = {tp.topic for tp in committed if tp not in sample.ends}
        for topic, lag in lags.items() or [(None, None)]:
            rows.append(
                {
                    "group": group.group_id,
                    "topic": topic,
                    "state": group.state,
                    "kind": group.group_type,
                    "members": None if MEMBERS in sample.unknown else len(group.members),
                    "records_per_s": None if rates is None or topic is None else rates[topic],
                    "lag": None if topic in unknown else lag,  # a sum of some would mislead
                    "lag_bound": ">=" if (group.group_id, topic) in sample.partial_lags else "",
                    **sample.statuses.get(group.group_id, GroupFinding("unknown", ""))._asdict(),
                }
            )
    return sorted(rows, key=lambda row: (-(row["lag"] or 0), row["group"], row["topic"] or ""))


def _rates(
    sample: Sample,
    before: Sample | None,
    offsets: dict[TopicPartition, int],
    earlier: dict[TopicPartition, int] | None,
) -> Counter[str] | None:
    """Return by how much the offsets of each topic grow per second."""
    if before is None or earlier is None:
        return None
    growth = growth_of(offsets, earlier, sample.gaps)
    seconds = sample.time_s - before.time_s
    return Counter({topic: round(count / seconds) for topic, count in growth.items()})


# ---- text --------------------------------------------------------------------------------------


def text_of(table: Table, width: int, max_rows: int | None = None) -> list[str]:
    """Return the lines of a table, which have at most `width` cells; the first one is the header.

    Omits columns if the terminal is too narrow, and the last rows if there are more than
    `max_rows`. The last line then has their number.
    """
    rows, columns = table.rows, list(table.columns)
    omitted = 0
    if max_rows is not None and len(rows) > max_rows:
        rows = rows[: max(max_rows - 1, 0)]
        omitted = len(table.rows) - len(rows)
    cells = {each: [_cell(each, row) for row in rows] for each in columns}
    widths = {
        each: max([cell_len(each.title), *map(cell_len, found)]) for each, found in cells.items()
    }

    def excess() -> int:
        return sum([widths[each] for each in columns]) + len(_GAP) * (len(columns) - 1) - width

    def rank(column: Column) -> tuple[int, int]:
        has_failure = any(
            (column.key == "role" and row["role"] in ("down", "failing"))
            or (column.key == "offline" and row["offline"])
            for row in rows
        )
        return -1 if has_failure else column.rank, columns.index(column)

    names = [each for each in columns if each.key in ("topic", "group")]
    while excess() > 0:
        spare = {each: widths[each] - MIN_NAME_WIDTH for each in names if each in columns}
        if sum([max(each, 0) for each in spare.values()]) >= excess():
            break
        if len(columns) == 1:
            break
        columns.remove(max(columns[1:], key=rank))
    while excess() > 0:
        longest = max(
            [each for each in columns if each in names] or columns, key=widths.__getitem__
        )
        if widths[longest] <= 1:
            break
        widths[longest] -= 1

    def line(found: Sequence[str], rights: Sequence[bool]) -> str:
        fitted = [
            _fitted(cell, widths[each], right=right)
            for cell, each, right in zip(found, columns, rights, strict=True)
        ]
        return _GAP.join(fitted).rstrip()

    rights = [each.key not in TEXTS for each in columns]
    lines = [line([each.title for each in columns], rights)]
    lines += [line([cells[each][at] for each in columns], rights) for at in range(len(rows))]
    if omitted:
        lines.append(_fitted(f"... {omitted} more", width).rstrip())
    return lines


def _cell(column: Column, row: dict[str, Any]) -> str:
    value = row[column.key]
    if value is None:
        return "-"
    if column.is_size:
        return decimal(value)
    if isinstance(value, int) and column.key != "broker":
        bound = row.get(f"{column.key}_bound", "")
        return f"{bound}{value:,}"
    return printable(value)


def _fitted(text: str, width: int, *, right: bool = False) -> str:
    """Return a text with exactly `width` cells."""
    if cell_len(text) > width:
        return set_cell_size(text, width - 1) + "…" if width > 1 else set_cell_size(text, width)
    padding = " " * (width - cell_len(text))
    return padding + text if right else text + padding
