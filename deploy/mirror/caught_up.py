"""Check that MirrorMaker 2 has copied every record; the exit status is 1 if it has not.

End offsets cannot show this, because offsets differ between the clusters. This program reads the
positions that MirrorMaker stores in the target, and looks for a record after each of them in the
source. It changes nothing. It needs `pip install confluent-kafka`.
"""

from __future__ import annotations  # this program also runs on an older Python

import argparse
import json
import re
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    TopicPartition,
)

TIMEOUT_SECONDS = 30
INTERNAL = r"__.*|mm2.*\.internal|.*\.checkpoints\.internal|.*\.replica"
"""Topics that MirrorMaker does not copy."""


def properties(file: Path | None) -> dict[str, str]:
    """Read the lines `name = value` of a file."""
    text = re.sub(r"\\\n\s*", "", file.read_text("utf-8-sig")) if file else ""
    found = re.findall(r"^[ \t]*([^#!\s=]+)[ \t]*=(.*)", text, re.MULTILINE)
    return {name: value.strip().replace("\\\\", "\\") for name, value in found}


def connect(servers: str, file: Path | None) -> closing[Consumer]:
    """Create a consumer that commits nothing, and reports the end of each partition."""
    settings = {
        "bootstrap.servers": servers,
        "group.id": "mirror-check",
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "auto.offset.reset": "earliest",
        "isolation.level": "read_committed",
        "fetch.wait.max.ms": 50,
    }
    return closing(Consumer(properties(file) | settings))


def read(
    consumer: Consumer, starts: dict[tuple[str, int], int], *, once: bool
) -> Iterator[Message]:
    """Yield the records of partitions, and then their ends; with `once`, only the first of each."""
    consumer.assign([TopicPartition(*key, offset) for key, offset in starts.items()])
    unfinished = set(starts)
    while unfinished:
        message = consumer.poll(TIMEOUT_SECONDS)
        if message is None:
            raise TimeoutError(f"no answer for the partitions {sorted(unfinished)[:5]}")
        error, key = message.error(), (message.topic(), message.partition())
        if error and error.code() != KafkaError._PARTITION_EOF:
            raise KafkaException(error)
        if key in unfinished:
            yield message
            if error or once:
                unfinished.remove(key)
                consumer.pause([TopicPartition(*key)])


def partitions(consumer: Consumer, included: str, excluded: str = "") -> dict[tuple[str, int], int]:
    """Return the beginning of each partition of the topics that match a list of patterns."""

    def matches(patterns: str, name: str) -> bool:
        return any(re.fullmatch(each.strip(), name) for each in patterns.split(","))

    return {
        (name, number): OFFSET_BEGINNING
        for name, topic in consumer.list_topics(timeout=TIMEOUT_SECONDS).topics.items()
        if matches(included, name) and not matches(excluded, name)
        for number in topic.partitions
    }


def uncopied(consumer: Consumer, starts: dict[tuple[str, int], int]) -> Iterator[str]:
    """Yield a line for each partition that has, or may have, a record after its position."""
    for each in read(consumer, starts, once=True):
        line = f"{each.topic()}-{each.partition()} is not copied from offset {each.offset()} on"
        if not each.error():
            yield line
            continue
        # An open transaction hides all later records, also the committed ones of other producers.
        partition = TopicPartition(each.topic(), each.partition())
        if each.offset() < consumer.get_watermark_offsets(partition, cached=True)[1]:
            yield f"{line}: wait until the open transaction ends"


def renamed(consumer: Consumer, copied: Iterable[tuple[str, int]], source: str) -> set[str]:
    """Return a line for each topic with records that the identity policy takes for heartbeats."""
    starts = {key: OFFSET_BEGINNING for key in copied if key[0].endswith("heartbeats")}
    return {
        f"{name} is copied as {source}.{name}: use that name, and add --accept-renamed"
        for each in read(consumer, starts, once=True)
        if not each.error() and (name := each.topic())
    }


def check(options: argparse.Namespace) -> tuple[list[str], int]:
    """Return a line for each partition that is behind or renamed, and the number of partitions."""
    mirror = properties(options.file)
    flows = [
        found.groups()
        for name, value in mirror.items()
        if value == "true" and (found := re.fullmatch(r"(.+)->(.+)\.enabled", name))
    ]
    if len(flows) != 1 or any(f"{each}.bootstrap.servers" not in mirror for each in flows[0]):
        raise ValueError(f"{options.file} needs one line `A->B.enabled = true`, and both addresses")
    ((source, target),) = flows

    def setting(name: str, default: str) -> str:
        return mirror.get(f"{source}->{target}.{name}", mirror.get(name, default))

    positions = {}
    with connect(mirror[f"{target}.bootstrap.servers"], options.target_config) as consumer:
        stored = partitions(consumer, re.escape(f"mm2-offsets.{source}.internal"))
        for message in read(consumer, stored, once=False):
            if message.error():
                continue
            connector, place = json.loads(message.key())
            if connector == "MirrorSourceConnector":
                value = json.loads(message.value() or "null")
                position = value["offset"] + 1 if value else OFFSET_BEGINNING
                positions[place["topic"], place["partition"]] = position
    with connect(mirror[f"{source}.bootstrap.servers"], options.source_config) as consumer:
        excluded = f"{INTERNAL},{setting('topics.exclude', '')}"
        starts = partitions(consumer, setting("topics", ".*"), excluded)
        if not starts:
            raise ValueError(f"{source} shows no topic to copy: check `topics` and the permissions")
        starts = {key: positions.get(key, start) for key, start in starts.items()}
        lines = set(uncopied(consumer, starts))
    keeps_names = setting("replication.policy.class", "").endswith(".IdentityReplicationPolicy")
    if keeps_names and not options.accept_renamed:
        with connect(mirror[f"{source}.bootstrap.servers"], options.source_config) as consumer:
            lines |= renamed(consumer, starts, source)
    return sorted(lines), len(starts)


def main() -> int:
    """Run the check and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, help="the settings of MirrorMaker")
    parser.add_argument("--wait", type=float, default=0, metavar="SECONDS", help="maximum wait")
    text = "accept that topics whose names end in `heartbeats` have other names in the target"
    parser.add_argument("--accept-renamed", action="store_true", help=text)
    for side in ("source", "target"):
        text = f"librdkafka's settings for the login to the {side}"
        parser.add_argument(f"--{side}-config", type=Path, metavar="FILE", help=text)
    options = parser.parse_args()
    deadline = time.monotonic() + options.wait
    try:
        behind, count = check(options)
        while any("not copied" in each for each in behind) and time.monotonic() < deadline:
            time.sleep(1)
            behind, count = check(options)
    except (OSError, ValueError, re.error, KafkaException) as error:
        print(f"the state of the mirror is unknown: {error}", file=sys.stderr)
        return 2
    print("\n".join(behind) or f"all {count} partitions are copied")
    return 1 if behind else 0


if __name__ == "__main__":
    sys.exit(main())
