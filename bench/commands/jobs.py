"""Claim: the command and the console need about as much CPU time as the usual tools for their jobs.

    python -m bench.commands.jobs [JOB ...] [--scale 0.1]

A JOB is a name or a pattern, such as 'produce*'. The CPU time is that of the tools and the servers
together. Needs kcat and jq.
"""

import argparse
import json
import re
import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from fnmatch import fnmatch
from functools import partial
from typing import Final, NamedTuple

from tests.harness.processes import NoFigureError

import duolog

from ..common.session import Figures, Session, Wanted, claim, parser
from .site import KCAT_READ, PEER, TIMEOUT_S, Site, digest, require

CUSTOMER: Final = "customer-77@"
IS_PAID: Final = "value.state == 'PAID'"
GREP: Final = f"| grep -iF {CUSTOMER}"
JQ: Final = """| jq -c 'select(.state == "PAID")'"""
FORMAT: Final = r"-f '%t %p %o %k %s\n'"
AVRO: Final = """{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"},
{"name": "state", "type": "string"}, {"name": "mail", "type": "string"},
{"name": "cents", "type": "int"}, {"name": "note", "type": "string"}]}"""
PROTO: Final = """syntax = "proto3";
message Order { int32 id = 1; string state = 2; string mail = 3; int32 cents = 4; string note = 5; }
"""
MAX_MEMORY_MB: Final = 300


def _values(lines: Iterable[bytes]) -> Iterable[bytes]:
    """Yield the order in each line of output, which can be JSON or CSV around it."""
    for line in lines:
        if order := re.search(rb'\{"id.*?\}', line.replace(b'\\"', b'"').replace(b'""', b'"')):
            yield order[0] + b"\n"


def _check_and_delete(site: Site, topic: str, count: int) -> None:
    site.run(f"{KCAT_READ} -t {topic}")
    require(digest(site.lines()), site.digest_of(count))
    site.admin.delete_topics([topic])


def _duolog_produce(site: Site, topic: str) -> str:
    codec = site.arguments.compression
    return f"duolog produce {topic}" + ("" if codec == "none" else f" -C {codec}")


def _copy(site: Site, count: int, is_ours: bool) -> Figures:
    source, target = site.topic_of(count), site.new_topic()
    theirs = f"{KCAT_READ} -t {source} -K '|' | {site.kcat_write(target)} -K '|'"
    figures = site.measure(f"duolog topic copy {source} {target}" if is_ours else theirs)
    _check_and_delete(site, target, count)
    return figures


def _count(site: Site, count: int, is_ours: bool) -> Figures:
    topic = site.topic_of(count)
    theirs = rf"{KCAT_READ} -t {topic} -f '\n' | wc -l"
    figures = site.measure(f"duolog topic count {topic}" if is_ours else theirs)
    require(b"%d" % count in b"".join(site.lines()).replace(b",", b"").split(), True)
    return figures


def _consume(
    ours: str, theirs: str, text: str, site: Site, count: int, is_ours: bool, *, headers: str = ""
) -> Figures:
    topic = site.topic_of(count, headers)
    command = f"duolog consume {topic} -e {ours}" if is_ours else f"{KCAT_READ} -t {topic} {theirs}"
    figures = site.measure(command)
    require(digest(_values(site.lines())), site.digest_of(count, text))
    return figures


def _console(
    view: dict[str, str], theirs: str, text: str, site: Site, count: int, is_ours: bool
) -> Figures:
    if not is_ours:
        return _consume("", theirs, text, site, count, is_ours)
    call = partial(site.call, "console")
    call("/api/topics", {})  # its start is not part of the job
    view = view | {"name": site.topic_of(count), "from": "oldest"}
    lines: list[bytes] = []

    def export() -> None:
        ticket = json.loads(call("/api/export", view))["ticket"]
        lines.extend(call(f"/api/export/{ticket}").splitlines())

    def read_all_pages() -> None:
        page = json.loads(call("/api/topic/ranges", view))
        while page["unread"]:
            page = json.loads(call("/api/topic/scan", view | {"unread": page["unread"]}))
            lines.extend(json.dumps(row).encode() for row in page["rows"])

    figures = site.measure(export if "as" in view else read_all_pages)
    if "as" in view:
        require(digest(_values(lines)), site.digest_of(count, text))
    else:  # a page shows only the start of a long value
        shown = {line for line in lines if text.encode() in line}
        require((len(shown), len(lines)), (site.digest_of(count, text)[0],) * 2)
    return figures


def _produce(form: str, site: Site, count: int, is_ours: bool) -> Figures:
    topic, file = site.new_topic(), site.file_of(count, form)
    kcat = site.kcat_write(topic)
    flags, theirs = {
        "plain": ("", f"{kcat} -l {file}"),
        "keyed": ("-K '|'", f"{kcat} -K '|' -l {file}"),
        "json": ("-J", f"""jq -r '.key + "|" + .value' {file} | {kcat} -K '|'"""),
    }[form]
    figures = site.measure(f"{_duolog_produce(site, topic)} {file} {flags}" if is_ours else theirs)
    _check_and_delete(site, topic, count)
    return figures


def _produce_encoded(kind: str, site: Site, count: int, is_ours: bool) -> Figures:
    topic, file, url = site.new_topic(), site.file_of(count, "plain"), site.url_of("registry")
    schema = {"schemaType": kind, "schema": AVRO if kind == "AVRO" else PROTO}
    site.call("registry", f"/subjects/{topic}-value/versions", schema)
    (site.directory / "order.proto").write_text(PROTO)
    protoc = f"cd {site.directory} && python -m grpc_tools.protoc -I. --python_out=. order.proto"
    site.once(protoc, partial(site.run, protoc))

    codec = site.arguments.compression
    theirs = f"{PEER} produce_encoded $BROKERS {url} {topic} {kind} {codec} < {file}"
    figures = site.measure(f"{_duolog_produce(site, topic)} {file} -r {url}" if is_ours else theirs)
    site.run(f"duolog consume {topic} -e -r {url} | jq -c .")
    require(digest(site.lines()), site.digest_of(count))
    return figures


def _names(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number:05}" for number in range(count)]


def _printed(site: Site, prefix: str) -> list[str]:
    return sorted(set(re.findall(rf"\b{prefix}-\d{{5}}", b"".join(site.lines()).decode())))


def _start_up(site: Site, _count: int, is_ours: bool) -> Figures:
    """Run ten commands, because one is too short for the clocks of the servers."""
    topic = site.topic_of(1)
    command = "duolog topic list" if is_ours else f"{PEER} list_topics $BROKERS"
    figures = site.measure(" && ".join([command] * 10))
    require(b"".join(site.lines()).decode().split().count(topic), 10)
    return {name: value if name == "memory" else value / 10 for name, value in figures.items()}


def _change_topics(verb: str, site: Site, count: int, is_ours: bool) -> Figures:
    names = _names(site.new_name("new"), count)
    words = " ".join(names)
    if verb == "delete":
        site.run(f"{PEER} create_topics $BROKERS {words}")
    theirs = f"{PEER} {verb}_topics $BROKERS {words}"
    figures = site.measure(f"duolog topic {verb} {words}" if is_ours else theirs)
    require(len(set(names) & set(site.admin.list_topics())), count if verb == "create" else 0)
    if verb == "create":
        site.run(f"{PEER} delete_topics $BROKERS {words}")
    return figures


def _topics_and_groups(site: Site, count: int) -> tuple[list[str], list[str]]:
    """Return topics with one record each, and a quarter as many groups that read ten of them."""
    topics, groups = _names("topic", count), _names("group", count // 4)

    def create() -> None:
        site.run(f"{PEER} create_topics $BROKERS {' '.join(topics)}")
        with duolog.BlockingProducer(bootstrap_servers=site.brokers) as producer:
            for topic in topics:
                producer.send(topic, b"order")
        for number, group in enumerate(groups):
            starts = {duolog.TopicPartition(topic, 0): 0 for topic in topics[4 * number :][:10]}
            site.admin.alter_consumer_group_offsets(group, starts, timeout=TIMEOUT_S)

    site.once("topics and groups", create)
    return topics, groups


def _list_topics(site: Site, count: int, is_ours: bool) -> Figures:
    topics, _ = _topics_and_groups(site, count)
    theirs = f"{PEER} count_topics $BROKERS"
    figures = site.measure("duolog topic list --long" if is_ours else theirs)
    require(_printed(site, "topic"), topics)
    return figures


def _describe_groups(site: Site, count: int, is_ours: bool) -> Figures:
    topics, groups = _topics_and_groups(site, count)
    command = "duolog group describe" if is_ours else f"{PEER} describe_groups $BROKERS"
    figures = site.measure(f"{command} {' '.join(groups)}")
    require((_printed(site, "group"), _printed(site, "topic")), (groups, topics))
    return figures


def _reset_offsets(site: Site, count: int, is_ours: bool) -> Figures:
    topics, _ = _topics_and_groups(site, count)
    group = site.new_name("reset")
    ours = f"duolog group reset-offsets {group} {' '.join(topics)} --to-latest --execute"
    figures = site.measure(ours if is_ours else f"{PEER} reset_offsets $BROKERS {group}")
    commits = site.admin.list_consumer_group_offsets(group)
    require([commit.offset for commit in commits.values()], [1] * count)
    return figures


def _change_tree(verb: str, site: Site, count: int, is_ours: bool) -> Figures:
    source, target = site.new_name("/tree"), site.new_name("/copy") if verb == "cp" else ""
    znodes = {}
    for number, order in enumerate(site.orders(count)):
        folder = f"/{number // 100}"
        znodes[f"{folder}/{number}" if number % 100 else folder] = order.encode()

    with duolog.BlockingZkClient(site.zookeeper) as zk:
        zk.create(source)
        paths = list(znodes)
        for start in range(0, count, 50):
            with zk.transaction() as transaction:
                for path in paths[start : start + 50]:
                    transaction.create(source + path, znodes[path])

        command = f"duolog zk {verb}" if is_ours else f"{PEER} change_tree $ZOOKEEPER"
        figures = site.measure(f"{command} {source} {target}")
        if target:
            require({path: zk.get(target + path)[0] for path in paths}, znodes)
        else:
            require(zk.exists(source), None)
    return figures


class Job(NamedTuple):
    """A row of the table."""

    title: str
    peer: str
    size: int
    unit: str
    target: float
    """Maximum ratio of the CPU times."""
    measure: Callable[[Site, int, bool], Figures]
    """Runs one side, ours or the peer's, on an input of the given size, and checks the result."""


_SCRIPT: Final = "confluent-kafka"
_RECORDS: Final = (500_000, "records")
_SEARCH: Final = f"--search {CUSTOMER}"
# fmt: off
JOBS: Final = {
    "start": Job("`topic list`", _SCRIPT, 1, "topic", 2, _start_up),
    "copy": Job("`topic copy`", "kcat to kcat", 5_000_000, "records", 0.5, _copy),
    "count": Job("`topic count`", "kcat, wc", 5_000_000, "records", 0.5, _count),
    "consume": Job("`consume`", "kcat", *_RECORDS, 1.5, partial(_consume, "", "", "")),
    "consume-format": Job("`consume -f`", "kcat", *_RECORDS, 1.5,
        partial(_consume, FORMAT, FORMAT, "")),
    "consume-json": Job("`consume -J`", "kcat", *_RECORDS, 1.5, partial(_consume, "-J", "-J", "")),
    "search": Job("`consume --search`", "kcat, grep", *_RECORDS, 1.5,
        partial(_consume, _SEARCH, GREP, CUSTOMER)),
    "search-headers": Job("the same with headers", "kcat, grep", *_RECORDS, 1.5,
        partial(_consume, _SEARCH, rf"-f '%k %h %s\n' {GREP}", CUSTOMER,
                headers="-H trace=00f067aa0ba902b7 -H origin=web")),
    "filter": Job("`consume --filter`", "kcat, jq", *_RECORDS, 3,
        partial(_consume, f'--filter "{IS_PAID}"', JQ, "PAID")),
    "console-search": Job("the console's search", "kcat, grep", *_RECORDS, 1.5,
        partial(_console, {"search": CUSTOMER}, GREP, CUSTOMER)),
    "console-filter": Job("the console's filter", "kcat, jq", *_RECORDS, 3,
        partial(_console, {"where": IS_PAID}, JQ, "PAID")),
    "console-json": Job("the console's JSON export", "kcat", *_RECORDS, 3,
        partial(_console, {"as": "jsonl"}, "-J", "")),
    "console-csv": Job("the console's CSV export", "kcat", *_RECORDS, 3,
        partial(_console, {"as": "csv"}, FORMAT, "")),
    "produce": Job("`produce`", "kcat", *_RECORDS, 1.5, partial(_produce, "plain")),
    "produce-keys": Job("`produce -K`", "kcat", *_RECORDS, 1.5, partial(_produce, "keyed")),
    "produce-json": Job("`produce -J`", "jq, kcat", *_RECORDS, 1.5, partial(_produce, "json")),
    "produce-avro": Job("`produce` with Avro", _SCRIPT, 50_000, "records", 1.5,
        partial(_produce_encoded, "AVRO")),
    "produce-protobuf": Job("`produce` with Protobuf", _SCRIPT, 50_000, "records", 1.5,
        partial(_produce_encoded, "PROTOBUF")),
    "zk-rm": Job("`zk rm -r`", "kazoo", 20_000, "znodes", 1, partial(_change_tree, "rm -r")),
    "zk-cp": Job("`zk cp`", "kazoo", 10_000, "znodes", 1, partial(_change_tree, "cp")),
    "topic-create": Job("`topic create`", _SCRIPT, 500, "topics", 2,
        partial(_change_topics, "create")),
    "topic-delete": Job("`topic delete`", _SCRIPT, 500, "topics", 2,
        partial(_change_topics, "delete")),
    "topic-list": Job("`topic list --long`", _SCRIPT, 2000, "topics", 2, _list_topics),
    "group-describe": Job("`group describe` of 500 groups", _SCRIPT, 2000, "topics", 2,
        _describe_groups),
    "reset-offsets": Job("`group reset-offsets`", _SCRIPT, 2000, "topics", 2, _reset_offsets),
}
"""The jobs that leave many topics behind come last, because those would slow the others down."""
# fmt: on


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    if missing := [tool for tool in ("kcat", "jq") if not shutil.which(tool)]:
        raise NoFigureError(f"install {' and '.join(missing)}")
    with ExitStack() as stack:
        site = Site(stack, session.directory, arguments)
        for name, job in JOBS.items():
            if not any(fnmatch(name, pattern) for pattern in arguments.jobs):
                continue
            size = max(round(job.size * arguments.scale), 4)
            ours, theirs = (partial(job.measure, site, size, side) for side in (True, False))
            pairs = session.alternate(name, ours, theirs)
            memory = Wanted(MAX_MEMORY_MB, at_most=True, absolute=True)
            session.add(
                pairs.row(name, "CPU s", "cpu", Wanted(job.target, at_most=True)),
                pairs.row(f"{name}: of that, the servers", "CPU s", "servers")._replace(theirs=[]),
                pairs.row(f"{name}: duration", "s", "wall"),
                pairs.row(f"{name}: peak memory", "MB", "memory", memory),
            )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("jobs", nargs="*", default=["*"], metavar="JOB", help=", ".join(JOBS))
    options.add_argument("--scale", type=float, default=1, help="factor for the size of each job")
    options.add_argument("--value-bytes", type=int, default=100, help="size of a value")
    options.add_argument("--partitions", type=int, default=6, help="partitions of each topic")
    options.add_argument("--brokers", type=int, default=1, help="number of brokers")
    options.add_argument("--compression", default="none", help="codec of the producers")
    options.add_argument("--batch-records", type=int, help="records in a batch of a read topic")
    arguments = options.parse_args(arguments_given)
    for pattern in arguments.jobs:
        if not any(fnmatch(name, pattern) for name in JOBS):
            options.error(f"unknown job {pattern!r}; choose from {', '.join(JOBS)}")
    return claim("The command and the console", arguments, [], run)


if __name__ == "__main__":
    sys.exit(main())
