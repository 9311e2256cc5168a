"""Chooses the rows of the stored results that README.md shows, and formats its tables."""

import itertools
import statistics
from collections.abc import Callable, Iterator
from typing import Final

from .commands import jobs as commands
from .common.results import Results
from .common.session import Row
from .kafka import disks, overload, python_clients, shapes, small_traffic, syncs

Table = Iterator[list[str]]
"""The cells of each line. The first line is the header."""
KEYED: Final = "keyed, 100 partitions"
SINGLE: Final = "one record at a time"
JOBS: Final = tuple(title for title, _ in python_clients.JOBS.values())
LOCKSTEP: Final = {
    label: shapes.SHAPES[f"lockstep_{codec}"].what
    for codec, label in (("none", "50 producers, single records"), ("lz4", "the same with lz4"))
}
"""The label and the row of each load in which 50 producers send one record in each request."""
ZK_MIXES: Final = ("get, 8 × 64", "durable set, 8 × 64", "80 % get, 20 % set, 8 × 64")


def _number(value: float) -> str:
    """Round to three significant digits."""
    return f"{float(f'{value:.3g}'):,.12g}"


def _value(row: Row) -> str:
    space = "" if row.unit.startswith("/") else " "
    return f"{_number(statistics.median(row.ours))}{space}{row.unit}"


def _ratio(row: Row) -> str:
    ratios = row.ratios()
    if not ratios:
        return ""
    if max(ratios) < 0.01:
        return "below 0.01"
    if len(ratios) == 1:
        return f"{ratios[0]:.2f} (one pair)"
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})"


def _machine(results: Results) -> Table:
    yield ["Date", str(results.date)]
    for name, text in results.setup.items():
        yield [name, text]
    versions = {results.runs[each]["librdkafka"] for each in ("kafka_clients", "replication")}
    yield ["librdkafka of the bulk loads", ", ".join(sorted(versions))]
    for title, name, unit in (
        ("A million additions in Python", "loop_ms", "ms"),
        ("A sync of the disk", "fdatasync_us", "µs"),
        ("A round trip between two cores", "across_us", "µs"),
    ):
        values = [each[name] for run in results.joint_runs.values() for each in run["machine"]]
        yield [title, f"{_number(min(values))} to {_number(max(values))} {unit}"]


def _client(results: Results) -> Table:
    yield ["Job", "Rate", "To confluent-kafka", "To aiokafka"]
    for job in JOBS:
        confluent = results.row("python_clients", f"{job}, to confluent-kafka")
        aiokafka = results.row("python_clients", f"{job}, to aiokafka")
        yield [job, _value(confluent), _ratio(confluent), _ratio(aiokafka)]


def _small_traffic(results: Results) -> Table:
    yield [_setup_of(results, "small_traffic"), "CPU time per record", "To confluent-kafka"]
    labels = {
        f"{job}-{codec}": f"`{name}`, {codec.replace('none', 'uncompressed')}"
        for job, name in (("consumer", "Consumer"), ("share", "ShareConsumer"))
        for codec in small_traffic.CODECS
    }
    labels["send_and_wait"] = "blocking `send_and_wait`"
    labels["getone-commit"] = "blocking `getone` and `commit`"
    for what, label in labels.items():
        row = results.row("small_traffic", what)
        yield [label, _value(row), _ratio(row)]


def _equal_durability(results: Results) -> Table:
    yield ["Measurement", "kbroker", "Ratio"]
    for what in (KEYED, SINGLE):
        row = results.row("shapes", f"{what}, both, fsync")
        yield [what, _value(row), _ratio(row)]


def _rates(results: Results) -> Table:
    yield ["Script", "Measurement", "kbroker", "Ratio", "CPU", "With `fsync`"]
    bulk = ("produce 100 B", "produce 1000 B", "consume 100 B", "consume 1000 B")
    with_fsync = (KEYED, SINGLE, *bulk[:2])
    for script, loads, cpu_title in (
        ("shapes", {KEYED: KEYED, SINGLE: SINGLE} | LOCKSTEP, "brokers' CPU"),
        ("kafka_clients", {what: what for what in bulk}, "broker's CPU"),
    ):
        for label, what in loads.items():
            row, cpu = results.row(script, what), results.row(script, f"{what}: {cpu_title}")
            synced = _ratio(results.row(script, f"{what}, fsync")) if what in with_fsync else ""
            yield [f"`{script}`", label, _value(row), _ratio(row), _ratio(cpu), synced]


def _three_replicas(results: Results) -> Table:
    yield ["Measurement", "kbroker", "Neither syncs", "Brokers' CPU time", "Only kbroker syncs"]
    for what in ("one at a time", "produce 100 B", "produce 1000 B"):
        row = results.row("replication", f"{what}, replicated")
        cpu = results.row("replication", f"{what}, replicated: CPU of the brokers")
        synced = results.row("replication", f"{what}, fsync")
        yield [what, _value(row), _ratio(row), _ratio(cpu), _ratio(synced)]


def _slow_disk(results: Results) -> Table:
    yield ["Measurement", "kbroker", "Both sync", "Only kbroker syncs", "Share of the disk's limit"]
    for load in disks.LOADS.values():
        what = f"{load.what}, 3 ms"
        both = results.row("disks", f"{what}: {disks.SYNCING_KAFKA}")
        defaults = results.row("disks", f"{what}: {disks.DEFAULT_KAFKA}")
        share = _ratio(results.row("disks", f"{what}: the disk's limit")) if load.per_sync else ""
        yield [load.what, _value(both), _ratio(both), _ratio(defaults), share]


def _setup_of(results: Results, script: str) -> str:
    run = results.runs[script]
    return f"{run['setup']['Processor']}, {run['at'][:10]}"


def _syncs(results: Results) -> Table:
    yield [_setup_of(results, "syncs"), "Syncs in a row", "Minimum"]
    for operation in syncs.OPERATIONS.values():
        counts = results.row("syncs", operation.what).ours
        measured = f"{statistics.median(counts):.1f} ({min(counts):.1f}–{max(counts):.1f})"
        yield [operation.what, measured, str(operation.minimum)]


def _both(row: Row) -> str:
    return f"{_number(row.ours[0])} / {_number(row.theirs[0])} {row.unit}".rstrip()


def _planned(results: Results) -> Table:
    yield [_setup_of(results, "planned"), "Lost", "Duplicated", "duolog's pause", "Longest"]
    for client in ("aiokafka", "librdkafka", "Java", "duolog"):
        counts = [results.row("planned", f"{client}: {x}") for x in ("lost", "duplicated")]
        pauses = [results.row("planned", f"{client}: {x}") for x in ("pause", "longest pause")]
        yield [client, *map(_both, counts), *map(_value, pauses)]


def _overload(results: Results) -> Table:
    columns = [name[0].upper() + name[1:] for name in overload.ROWS]
    yield [_setup_of(results, "overload"), *columns]
    for count, factor in itertools.product((10, 200, 1000), (2, 10)):
        load = f"{count} connections, {factor} ×"
        rows = [results.row("overload", f"{load}: {name}") for name in overload.ROWS]
        yield [load, *map(_both, rows)]


def _commands(results: Results) -> Table:
    yield [_setup_of(results, "commands"), "Input", "Peer", "Time", "Memory", "CPU ratio", "Target"]
    for name, job in commands.JOBS.items():
        costs = [results.row("commands", f"{name}: {x}") for x in ("duration", "peak memory")]
        ratio = _ratio(results.row("commands", name))
        size = f"{job.size:,} {job.unit}"
        yield [job.title, size, job.peer, *map(_value, costs), ratio, f"{job.target:g}"]


def _labelled(results: Results, labels: dict[str, dict[str, str]]) -> Table:
    """`labels` has, for each script, the page's label of each of its chosen rows."""
    yield ["Script", "Measurement", "duolog", "Ratio"]
    for script, rows in labels.items():
        for what, label in rows.items():
            row = results.row(script, what)
            yield [f"`{script}`", label, _value(row), _ratio(row)]


def _times_and_memory(results: Results) -> Table:
    labels = {
        "kafka_clients": {
            "start to the first acknowledged record": "`duolog up` to the first record",
            "kbroker resident, idle": "memory of an idle broker",
        },
        "shapes": {"kbroker resident, peak": "peak memory of a broker"},
        "fixture": {
            "first test in the process": "the cluster of the first test",
            "later test in the process": "the cluster of each further test",
            "later test in the process, with a topic": "the same with a topic",
        },
        "failover": {
            "duolog producer, SIGKILL of the leader": "leader killed, to duolog's next record",
            "librdkafka producer, SIGKILL of the leader": "the same for librdkafka's producer",
            "librdkafka member, SIGKILL of the leader": "the same for librdkafka's group member",
            "duolog producer, SIGSTOP of the leader": "leader suspended, to duolog's next record",
        },
    }
    return _labelled(results, labels)


def _zkserver(results: Results) -> Table:
    rates = (*ZK_MIXES, "get, 1 × 1, all on one core", "durable set, 1 × 1, all on one core")
    labels = {
        "zk_throughput": {what: what for what in rates},
        "zk_scale": {
            "resident, empty": "memory without znodes",
            "resident, created": "memory with 1,000,000 znodes",
            "kill -9 to the first answer": "restart with them, from `kill -9` to the first answer",
            "slowest reply, snapshot": "slowest reply during a snapshot",
            "idle sessions, in total": "additional memory for 10,000 idle sessions",
        },
    }
    return _labelled(results, labels)


def _scripts(results: Results) -> Table:
    yield ["Script and arguments", "Version", "Commit", "Warm-ups of the original"]
    for name, run in results.runs.items():
        durations = []
        for each in run["warm_ups"]:
            remark = "" if each["is_steady"] else " (NOT STEADY)"
            durations.append(f"{each['seconds']:.0f} s{remark}")
        yield [
            f"`{name} {run['arguments']}`",
            run["setup"]["duolog"],
            run["commit"],
            ", ".join(durations),
        ]


TABLES: Final[dict[str, Callable[[Results], Table]]] = {
    "machine": _machine,
    "client": _client,
    "small_traffic": _small_traffic,
    "equal durability": _equal_durability,
    "rates": _rates,
    "three replicas": _three_replicas,
    "slow disk": _slow_disk,
    "syncs": _syncs,
    "planned": _planned,
    "overload": _overload,
    "times and memory": _times_and_memory,
    "zkserver": _zkserver,
    "commands": _commands,
    "scripts": _scripts,
}


def markdown(table: Table) -> str:
    """Format a table."""
    header, *rows = table
    lines = [header, ["---"] * len(header), *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)
