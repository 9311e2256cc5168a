"""The procedures of `docs/operate/mirroring.md`, with the files of `deploy/mirror`."""

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from tests.harness import ROOT
from tests.harness.processes import Process
from tests.oracle.kafka.servers import CURRENT, start_kafka, start_kbroker

from .applications import PARTITIONS, QUIET, TOPIC, Group, Orders, committed_offsets, end_offsets
from .programs import WAIT_SECONDS, require, start, until

FILES = ROOT / "deploy/mirror"
HISTORY_COUNT = 30_000
SETTLE_SECONDS = 5
"""Time for which the guide waits for a change of the translated offsets."""
TOPICS = {
    TOPIC: {"retention.ms": "864000000", "durability": "fsync"},
    "prices": {"cleanup.policy": "compact", "max.message.bytes": "500000"},
}


class Site:
    """A cluster of one broker."""

    def __init__(self, port: int, process: Process | None = None) -> None:
        self.servers = f"127.0.0.1:{port}"
        self.process = process
        self.admin = AdminClient({"bootstrap.servers": self.servers, **QUIET})

    def settings(self, topic: str) -> dict[str, str]:
        (found,) = self.admin.describe_configs([ConfigResource("topic", topic)]).values()
        return {name: entry.value for name, entry in found.result().items()}


def _duolog(stack: ExitStack, directory: Path) -> Site:
    directory.mkdir()
    return Site(*start_kbroker(stack, directory, None, is_secure=False))


def _with_history(site: Site) -> Orders:
    topics = [NewTopic(name, PARTITIONS, config=config) for name, config in TOPICS.items()]
    for each in site.admin.create_topics(topics).values():
        each.result()
    orders = Orders()
    orders.write_history(site.servers, HISTORY_COUNT)
    return orders


def _mirror(file: Path, **sites: Site) -> Process:
    addresses = {f"{alias}.bootstrap.servers": site.servers for alias, site in sites.items()}
    return start("mirror.MirrorMaker", FILES / file.name, file, addresses)


def is_caught_up(file: Path, wait_seconds: int) -> bool:
    command = [sys.executable, FILES / "caught_up.py", file, f"--wait={wait_seconds}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    require("copied" in done.stdout, f"caught_up.py failed: {done.stderr}")
    return done.returncode == 0


def _check_settings(source: Site, target: Site) -> None:
    """The copies have the settings of their topics, and follow a change."""
    until("the topics exist", lambda: TOPICS.keys() <= target.admin.list_topics().topics.keys())
    value = str(int(source.settings(TOPIC)["retention.ms"]) + 1)
    change = ConfigEntry("retention.ms", value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", TOPIC, incremental_configs=[change])
    source.admin.incremental_alter_configs([resource])[resource].result()
    until("the changed setting arrives", lambda: target.settings(TOPIC)["retention.ms"] == value)
    require(TOPICS["prices"].items() <= target.settings("prices").items(), "settings are missing")


def _until_offsets_settle(target: Site, group: Group) -> None:
    first_seen: dict[tuple[tuple[int, int], ...], float] = {}

    def have_settled() -> bool:
        offsets, now = committed_offsets(target.admin, group), time.monotonic()
        since = first_seen.setdefault(tuple(sorted(offsets.items())), now)
        return len(offsets) == PARTITIONS and now - since > SETTLE_SECONDS

    until(f"the offsets of {group.name} settle", have_settled)


def _until_read(group: Group, numbers: set[int]) -> None:
    wanted = set(numbers)
    until(f"{group.name} reads every record", lambda: all(each in group.seen for each in wanted))


def _until_mirror_is_near(target: Site, orders: Orders, group: Group) -> None:
    """Wait until the target has offsets of the group, and the records written before that."""
    until("offsets arrive", lambda: len(committed_offsets(target.admin, group)) == PARTITIONS)
    count = len(orders.acknowledged)
    until("the mirror catches up", lambda: sum(end_offsets(target.admin).values()) >= count)


def _move(file: Path, orders: Orders, groups: tuple[Group, Group], **sites: Site) -> None:
    """Move the first group while the producer writes, and the second one while it is stopped."""
    (source, target), (early, late) = sites.values(), groups
    before = [each.repeated_count for each in groups]
    with ExitStack() as running:
        early_run, late_run, writing = (running.enter_context(ExitStack()) for _ in range(3))
        early_run.enter_context(early.reading(source.servers, "earliest"))
        late_run.enter_context(late.reading(source.servers, "earliest"))
        writing.enter_context(orders.writing(source.servers))
        mirror = running.enter_context(_mirror(file, **sites))
        require(not is_caught_up(file, 0), "caught_up.py overlooks records")
        _check_settings(source, target)
        _until_mirror_is_near(target, orders, early)

        early_run.close()
        _until_offsets_settle(target, early)
        early_run.enter_context(early.reading(target.servers))
        _until_read(early, orders.acknowledged)

        writing.close()
        _until_read(late, orders.acknowledged)
        late_run.close()
        require(is_caught_up(file, WAIT_SECONDS), "the mirror does not catch up")
        ends = end_offsets(target.admin)
        until("the lag is 0", lambda: committed_offsets(target.admin, late) == ends)
        mirror.stop()

        count = len(orders.acknowledged) + 500
        late_run.enter_context(late.reading(target.servers))
        with orders.writing(target.servers):
            until("the producer writes to the target", lambda: len(orders.acknowledged) > count)
        for each in groups:
            _until_read(each, orders.acknowledged)
    repeated = [each.repeated_count - count for each, count in zip(groups, before, strict=True)]
    print(
        f"{file.name}: {len(orders.acknowledged)} records, none missed; read twice: "
        f"{repeated[0]} by the group that moved under load, {repeated[1]} by the one that waited"
    )
    require(repeated[0] < HISTORY_COUNT / 2, "the group has read much of its history again")
    require(repeated[1] == 0, "the group that waited for the producer has read records twice")


def to_kafka_and_back(directory: Path) -> None:
    """Move two groups and a producer to Apache Kafka, and from there to an empty cluster."""
    with ExitStack() as stack:
        kafka = Site(start_kafka(stack, directory, CURRENT, is_secure=False))
        groups = Group("billing"), Group("audit")
        with ExitStack() as first:
            old = _duolog(first, directory / "old")
            orders = _with_history(old)
            _move(directory / "to-kafka.properties", orders, groups, duolog=old, kafka=kafka)
        new = _duolog(stack, directory / "new")
        _move(directory / "from-kafka.properties", orders, groups, kafka=kafka, duolog=new)


def standby(directory: Path) -> None:
    """Kill the primary cluster under load. The group must get every record of the standby."""
    with ExitStack() as stack:
        primary, second = (_duolog(stack, directory / each) for each in ("primary", "standby"))
        orders, group = _with_history(primary), Group("billing")
        orders.flush_seconds = 1
        with group.reading(primary.servers, "earliest"), orders.writing(primary.servers):
            file = directory / "standby.properties"
            mirror = stack.enter_context(_mirror(file, primary=primary, standby=second))
            _check_settings(primary, second)
            require(second.settings(TOPIC)["durability"] == "fsync", "durability is not copied")
            _until_mirror_is_near(second, orders, group)
            primary.process.kill()
        mirror.kill()
        before = set(orders.acknowledged)
        orders.flush_seconds = WAIT_SECONDS
        with group.reading(second.servers):
            with orders.writing(second.servers):
                until("the producer writes", lambda: len(orders.acknowledged) > len(before) + 500)
            _until_read(group, orders.acknowledged - before)
        stored = Group("check")
        with stored.reading(second.servers, "earliest"):
            _until_read(stored, orders.acknowledged - before)
    require(stored.seen.keys() <= group.seen.keys(), "the group has skipped records of the standby")
    lost = before - stored.seen.keys()
    print(
        f"{file.name}: {len(orders.acknowledged)} records; {len(lost)} were not copied before the "
        f"failure; the group missed none of the others, and read {group.repeated_count} twice"
    )
    require(max(len(lost), group.repeated_count) < HISTORY_COUNT / 2, "the standby was far behind")
