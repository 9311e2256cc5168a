"""A broker renames and deletes files that are open, which Windows restricts."""

import os
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest

from duolog import BlockingAdmin, BlockingConsumer, BlockingProducer, NewTopic, TopicPartition
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.system import full_path
from tests.harness.waits import poll

from .console import SECONDS, Console
from .support import duolog_up, kill, program, run, summary_of

OFTEN = ("--log-retention-check-interval-ms=500", "--log-cleaner-backoff-ms=500")


class Broker:
    """Writes and reads topics with one partition and small segments."""

    def __init__(self, summary):
        self.client = {"bootstrap_servers": summary["bootstrap_servers"]}
        self._directory = Path(full_path(summary["data"]), "kbroker")

    def create(self, topic, configs=None):
        configs = {"segment.bytes": str(1 << 20), **(configs or {})}
        with BlockingAdmin(**self.client) as admin:
            admin.create_topics([NewTopic(topic, 1, 1, topic_configs=configs)])

    def delete(self, topic):
        with BlockingAdmin(**self.client) as admin:
            admin.delete_topics([topic])
        poll(lambda: not self.files(f"{topic[:100]}*-delete"), SECONDS, pause_s=0.2)

    def write(self, topic, numbers):
        """Two records fill a segment. The key tells even numbers from odd ones."""
        with BlockingProducer(**self.client) as producer:
            for each in numbers:
                value = b"%03d" % each + os.urandom(400_000)
                producer.send_and_wait(topic, value, key=b"%d" % (each % 2))

    def read(self, topic):
        partition, numbers = TopicPartition(topic, 0), []
        with BlockingConsumer(**self.client, auto_offset_reset="earliest") as consumer:
            consumer.assign(partition)
            end = consumer.end_offsets([partition])[partition]
            while consumer.position(partition) < end:
                records = consumer.getmany(timeout_ms=500).get(partition, [])
                numbers += [int(each.value[:3]) for each in records]
        return numbers

    def files(self, pattern):
        return [each.name for each in self._directory.glob(pattern)]

    @contextmanager
    def reading(self, topic):
        """Read a topic from its beginning, again and again. Yields how often each number came."""
        seen, is_done, failures = Counter(), threading.Event(), []
        partition = TopicPartition(topic, 0)

        def consume():
            try:
                with BlockingConsumer(**self.client, auto_offset_reset="earliest") as consumer:
                    consumer.assign(partition)
                    while not is_done.is_set():
                        records = consumer.getmany(timeout_ms=200).get(partition, [])
                        seen.update(int(each.value[:3]) for each in records)
                        if not records:
                            consumer.seek(partition, 0)
            except Exception as error:
                failures.append(error)

        reader = threading.Thread(target=consume)
        reader.start()
        try:
            yield seen
        finally:
            is_done.set()
            reader.join()
        assert not failures


@pytest.fixture(scope="module")
def broker():
    with duolog_up(*OFTEN, "--auto-create-topics-enable=false") as summary:
        yield Broker(summary)
    assert not os.path.exists(summary["data"])


def eventually(condition):
    poll(condition, SECONDS, pause_s=0.5)


def test_retention_while_a_consumer_reads(broker):
    broker.create("short", {"retention.bytes": str(1 << 20), "file.delete.delay.ms": "100"})
    with broker.reading("short") as seen:
        broker.write("short", range(10))
        eventually(lambda: broker.read("short") == [6, 7, 8, 9] and seen[9])
        eventually(lambda: len(broker.files("short-0/*.log*")) == 2)


def test_two_compactions_while_the_old_files_are_open(broker):
    broker.create("table", {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"})
    with broker.reading("table") as seen:
        broker.write("table", range(8))
        eventually(lambda: broker.read("table") == [4, 5, 6, 7])
        broker.write("table", range(8, 16))
        eventually(lambda: broker.read("table") == [12, 13, 14, 15] and seen[15])
    assert len(broker.files(f"table-0/{0:020}.log*.deleted")) >= 2


@pytest.mark.parametrize("topic", ["aux.events", "nul", "dot.", "x" * 249], ids=lambda x: x[:10])
def test_a_topic_is_deleted_and_created_again_while_a_consumer_reads(broker, topic):
    broker.create(topic)
    with broker.reading(topic) as seen:
        broker.write(topic, range(3))
        eventually(lambda: seen[2])
        broker.delete(topic)
        broker.create(topic)
        broker.write(topic, [7])
        eventually(lambda: seen[7])
    assert broker.read(topic) == [7]


def test_a_killed_cluster_opens_its_data_and_admits_no_second_one(tmp_path):
    data = ("--data", tmp_path / "Zoë Müller")
    with Console(program("duolog"), "up", "--port=0", "--json", *data) as console:
        summary = summary_of(console)
        Broker(summary).write("aux.events", range(3))
        assert "is locked" in run("duolog", "up", "--port=0", *data, status=1)
        kill(summary["pids"]["kbroker"])
        assert console.wait() == 1
        assert "kbroker exited unexpectedly: killed" in console.output
    with duolog_up(*data) as summary:
        assert Broker(summary).read("aux.events") == [0, 1, 2]


@pytest.mark.parametrize("verb", ["rename", "unlink"])
def test_the_files_wait_for_a_virus_scanner(verb, tmp_path):
    paths = [str(tmp_path / name) for name in ("a", "b")][: 2 if verb == "rename" else 1]
    with open(paths[0], "wb") as scanned:  # Python's `open` does not share the right to delete
        with pytest.raises(PermissionError):
            getattr(os, verb)(*paths)
        threading.Timer(0.3, scanned.close).start()
        getattr(RealFiles(), verb)(*paths)
    assert not os.path.exists(paths[0])
