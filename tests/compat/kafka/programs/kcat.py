"""The scenarios with kcat, which must be on the PATH.

kcat has no calls of administration; the program creates its topics with confluent-kafka.
"""

import json
import re
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from confluent_kafka.admin import AdminClient, NewTopic
from harness import (
    CONSUMER_PROTOCOL,
    RECORDS,
    SHARE_SCENARIOS,
    Broker,
    Login,
    Scenarios,
    same,
    unique,
    until,
)

scenario = Scenarios()
RUN_SECONDS = 25


def kcat(broker: Broker, *arguments: str, text: str = "") -> str:
    """Run kcat and return its output."""
    done = subprocess.run(
        ["kcat", "-b", broker.bootstrap_servers, *arguments],
        input=text,
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS,
        check=False,
    )
    if done.returncode:
        raise AssertionError(f"{done.stderr} from kcat {' '.join(arguments)}")
    return done.stdout


def new_topic(broker: Broker, partitions: int = 1, **configs: str) -> str:
    client = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    name = unique("topic")
    settings = {key.replace("_", "."): value for key, value in configs.items()}
    client.create_topics([NewTopic(name, partitions, 1, config=settings)])[name].result(10)
    return name


def lines(start: int, end: int) -> str:
    return "".join(f"{number}\n" for number in range(start, end))


def round_trip(broker: Broker, *arguments: str) -> None:
    topic = new_topic(broker)
    kcat(broker, "-P", "-t", topic, *arguments, text=lines(0, RECORDS))
    found = kcat(broker, "-C", "-t", topic, "-e", "-q", "-f", "%o %s\n")
    same(found, "".join(f"{number} {number}\n" for number in range(RECORDS)), "records")


@scenario
def produce_none(broker: Broker) -> None:
    round_trip(broker)


@scenario
def produce_gzip(broker: Broker) -> None:
    round_trip(broker, "-z", "gzip")


@scenario
def produce_snappy(broker: Broker) -> None:
    round_trip(broker, "-z", "snappy")


@scenario
def produce_lz4(broker: Broker) -> None:
    round_trip(broker, "-z", "lz4")


@scenario
def produce_zstd(broker: Broker) -> None:
    round_trip(broker, "-z", "zstd")


@scenario
def idempotent_producer(broker: Broker) -> None:
    round_trip(broker, "-X", "enable.idempotence=true", "-X", "batch.num.messages=7")


@scenario
def headers(broker: Broker) -> None:
    topic = new_topic(broker)
    kcat(broker, "-P", "-t", topic, "-H", "a=1", "-H", "a=", "-H", "b", text="x\n")
    found = kcat(broker, "-C", "-t", topic, "-e", "-q", "-f", "%h")
    same(found, "a=1,a=,b=NULL", "headers")


@scenario
def skipped_offsets(broker: Broker) -> None:
    same(kcat(broker, "-C", "-t", "skipped-offsets", "-e", "-q"), "0\n1\n", "records to the end")
    same(read(broker, "skipped-offsets", 3), [0, 1, 2], "records")


@scenario
def tombstones(broker: Broker) -> None:
    topic = new_topic(broker)
    kcat(broker, "-P", "-t", topic, "-Z", "-K:", text="k:\n:v\n")
    found = kcat(broker, "-C", "-t", topic, "-e", "-q", "-f", "%K %S\n")
    same(found, "1 -1\n-1 1\n", "lengths of keys and values")


@scenario
def assign(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    for partition in ("0", "1"):
        kcat(broker, "-P", "-t", topic, "-p", partition, text=f"{partition}\n")
    found = kcat(broker, "-C", "-t", topic, "-e", "-q")
    same(sorted(found.split()), ["0", "1"], "records")


@scenario
def seek(broker: Broker) -> None:
    topic = new_topic(broker)
    kcat(broker, "-P", "-t", topic, text=lines(0, RECORDS))
    for offset, expected in (("70", "70"), ("beginning", "0"), ("-1", str(RECORDS - 1))):
        found = kcat(broker, "-C", "-t", topic, "-p", "0", "-o", offset, "-c", "1", "-q")
        same(found, f"{expected}\n", f"record at {offset}")


@scenario
def offsets_for_times(broker: Broker) -> None:
    topic = new_topic(broker)
    before = int(time.time() * 1000)
    kcat(broker, "-P", "-t", topic, text=lines(0, 10))
    for milliseconds, offset in ((before - 60_000, 0), (before + 60_000, -1)):
        found = kcat(broker, "-Q", "-t", f"{topic}:0:{milliseconds}")
        same(found, f"{topic} [0] offset {offset}\n", "offset")


class Joined:
    """A kcat that belongs to a group, and the partitions that its messages name."""

    def __init__(self, broker: Broker, group: str, topic: str, *settings: str) -> None:
        self.partitions: set[int] = set()
        self.revoked: list[int] = []
        options = [word for each in settings for word in ("-X", each)]
        command = ["kcat", "-b", broker.bootstrap_servers, "-X", "heartbeat.interval.ms=200"]
        self._process = subprocess.Popen(
            [*command, *options, "-G", group, topic],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self._process.stderr is not None
        for line in self._process.stderr:
            found = [int(number) for number in re.findall(r"\[(\d+)\]", line)]
            if "assign" in line:
                self.partitions |= set(found)
            elif "revoke" in line:
                self.revoked += found
                self.partitions -= set(found)

    def leave(self) -> None:
        self._process.terminate()
        self._process.wait(RUN_SECONDS)


def until_owned(*members: Joined, each: int, of: int) -> None:
    def is_owned() -> bool:
        owned = [set(member.partitions) for member in members]
        return {len(one) for one in owned} == {each} and len(set().union(*owned)) == of

    until(is_owned, f"{len(members)} members own {each} partitions each")


def rebalance(broker: Broker, *settings: str) -> list[int]:
    """Let a second member join and leave; return what the first one gave up for it."""
    topic, group = new_topic(broker, 4), unique("group")
    first = Joined(broker, group, topic, *settings)
    until_owned(first, each=4, of=4)
    second = Joined(broker, group, topic, *settings)
    until_owned(first, second, each=2, of=4)
    revoked = list(first.revoked)
    second.leave()
    until_owned(first, each=4, of=4)
    first.leave()
    return revoked


@scenario
def group_rebalance(broker: Broker) -> None:
    same(sorted(rebalance(broker)), [0, 1, 2, 3], "revoked partitions")


@scenario
def cooperative_rebalance(broker: Broker) -> None:
    revoked = rebalance(broker, "partition.assignment.strategy=cooperative-sticky")
    same(len(revoked), 2, "number of revoked partitions")


@scenario
def static_membership(broker: Broker) -> None:
    topic, group = new_topic(broker, 4), unique("group")
    one = Joined(broker, group, topic, "group.instance.id=one")
    two = Joined(broker, group, topic, "group.instance.id=two")
    until_owned(one, two, each=2, of=4)
    owned = set(two.partitions)
    one.revoked.clear()
    two.leave()
    two = Joined(broker, group, topic, "group.instance.id=two")
    until_owned(one, two, each=2, of=4)
    same(two.partitions, owned, "partitions after the restart")
    same(one.revoked, [], "partitions revoked from the other member")
    two.leave()
    one.leave()


@scenario
def auto_commit(broker: Broker) -> None:
    topic, group = new_topic(broker), unique("group")
    kcat(broker, "-P", "-t", topic, text=lines(0, 20))
    earliest = ("-q", "-X", "auto.offset.reset=earliest")
    same(kcat(broker, *earliest, "-c", "10", "-G", group, topic), lines(0, 10), "records")
    broker.restart()
    same(kcat(broker, *earliest, "-c", "10", "-G", group, topic), lines(10, 20), "records")


def metadata(broker: Broker, *arguments: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(kcat(broker, "-L", "-J", *arguments))
    return found


@scenario
def describe_topic(broker: Broker) -> None:
    topic = new_topic(broker, 2)
    same(
        topic in [each["topic"] for each in metadata(broker)["topics"]],
        True,
        "whether it is listed",
    )
    partitions = metadata(broker, "-t", topic)["topics"][0]["partitions"]
    same([len(each["isrs"]) for each in partitions], [1, 1], "sizes of the ISR")


@scenario
def describe_cluster(broker: Broker) -> None:
    found = metadata(broker)
    same([each["id"] for each in found["brokers"]], [found["controllerid"]], "brokers")


@scenario
def message_too_large(broker: Broker) -> None:
    topic = new_topic(broker, max_message_bytes="1000")
    try:
        kcat(broker, "-P", "-t", topic, text="x" * 5000)
    except AssertionError as error:
        same("Message size too large" in str(error), True, f"whether {error} names the problem")
    else:
        raise AssertionError("the record was accepted")


def read(broker: Broker, topic: str, count: int, level: str = "read_committed") -> list[int]:
    """Return the first `count` values."""
    found = kcat(broker, "-C", "-t", topic, "-q", f"-c{count}", "-X", f"isolation.level={level}")
    return [int(each) for each in found.split()]


def commit(broker: Broker, topic: str, value: int) -> None:
    kcat(broker, "-P", "-t", topic, "-X", f"transactional.id={topic}", text=f"{value}\n")


@contextmanager
def begun(broker: Broker, topic: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Store the value 0 in an empty topic. kcat commits it at the end of its input."""
    command = ["kcat", "-b", broker.bootstrap_servers, "-P", "-E", "-t", topic]
    command += ["-X", f"transactional.id={topic}", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as one:
        try:
            # kcat reads its input in blocks, and skips empty lines.
            print("0" + "\n" * 8192, file=one.stdin, flush=True)
            same(read(broker, topic, 1, "read_uncommitted"), [0], "uncommitted records")
            yield one
        finally:
            one.kill()


@scenario
def transaction_abort(broker: Broker) -> None:
    topic = new_topic(broker)
    with begun(broker, topic) as sender:
        sender.terminate()
        _, errors = sender.communicate(timeout=RUN_SECONDS)
    same("Aborting transaction" in errors, True, f"whether {errors} reports the abort")
    commit(broker, topic, 1)
    same(read(broker, topic, 1), [1], "records")


@scenario
def transaction_restart(broker: Broker) -> None:
    topic = new_topic(broker)
    # By default, kcat waits 5 s for a commit, but up to 10 s before it connects again.
    with begun(broker, topic, "-m", "20", "-X", "reconnect.backoff.max.ms=200") as sender:
        broker.restart()
        _, errors = sender.communicate("1\n", RUN_SECONDS)
    same(sender.returncode, 0, f"exit status after {errors[-200:]}")
    same(read(broker, topic, 2), [0, 1], "records")


@scenario
def transaction_fencing(broker: Broker) -> None:
    topic = new_topic(broker)
    with begun(broker, topic) as old:
        commit(broker, topic, 1)
        _, errors = old.communicate(timeout=RUN_SECONDS)
    same("fenced" in errors, True, f"whether {errors} names the problem")
    same(read(broker, topic, 1), [1], "records")


@scenario
def transaction_timeout(broker: Broker) -> None:
    topic = new_topic(broker)
    with begun(broker, topic, "-X", "transaction.timeout.ms=3000"):
        kcat(broker, "-P", "-t", topic, text="1\n")
        same(read(broker, topic, 1), [1], "records")


@scenario.secured
def secured(login: Login) -> None:
    flags = [f"-X{name}={value}" for name, value in login.settings.items()]
    kcat(login, *flags, "-P", "-t", login.topic, text=lines(0, 3))
    flags += ["-Xauto.offset.reset=earliest", "-q", "-c3"]
    same(kcat(login, *flags, "-G", login.topic, login.topic), lines(0, 3), "records")


scenario.absent("cannot be given a signed token", "security-oauthbearer")
scenario.absent(
    "kcat commits only automatically", "manual-commit", "unknown-member", "transaction-offsets"
)
scenario.absent(
    "kcat does not administer",
    "create-topic",
    "create-partitions",
    "delete-topic",
    "describe-configs",
    "alter-configs",
    "delete-records",
    "list-groups",
    "describe-group",
    "list-group-offsets",
    "alter-group-offsets",
    "delete-group-offsets",
    "delete-group",
    "elect-leaders",
    "describe-log-dirs",
    "unknown-topic",
    "topic-exists",
    "invalid-config",
    "transaction-admin",
)
scenario.absent("only the classic protocol", *CONSUMER_PROTOCOL)
scenario.absent("no share consumer", *SHARE_SCENARIOS)
scenario.absent("only version 1 of transactions", "transaction-epochs", "transaction-recovery")

if __name__ == "__main__":
    words = subprocess.run(["kcat", "-V"], capture_output=True, text=True, check=True).stdout
    version = re.search(r"Version (\S+) .*(librdkafka \S+)", words)
    scenario.main(f"{version[1]} ({version[2]})" if version else "unknown")
