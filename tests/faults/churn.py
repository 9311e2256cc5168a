"""Check that the memory of brokers becomes flat while topics, groups and clients come and go.

    python -m tests.faults.churn [--minutes 60] [--brokers 3] [--default-timeouts]

Every name is used once. A broker must keep the offsets of a group, a transactional id and the state
of a producer for days, so the script shortens these timeouts to a minute. Other growth is a leak.
"""

import argparse
import itertools
import json
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.harness.waits import pause

MAX_MB = 150
MAX_MB_PER_MINUTE = 0.05
"""Maximum slope over the second half of the run."""
SHORT_TIMEOUTS = {
    "offsets.retention.minutes": 1,
    "offsets.retention.check.interval.ms": 20_000,
    "transactional.id.expiration.ms": 60_000,
    "transaction.remove.expired.transaction.cleanup.interval.ms": 20_000,
    "producer.id.expiration.ms": 60_000,
    "log.retention.check.interval.ms": 20_000,
}
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")
STEADY = "steady"


class Churn:
    """The load. `steps` has one method for each kind, with its interval in seconds."""

    def __init__(self, servers, broker_count):
        self.settings = {"bootstrap.servers": servers, "log_level": 0}
        self.addresses = [each.split(":") for each in servers.split(",")]
        self.broker_count = broker_count
        self.admin = AdminClient(self.settings)
        self.rounds, self.failures = Counter(), Counter()
        self.stop = threading.Event()
        self.steps = {self.topic: 3, self.group: 2, self.transaction: 2, self.connection: 0.1}

    def repeat(self, step):
        for number in itertools.count():
            started = time.monotonic()
            try:
                step(number)
                self.rounds[step.__name__] += 1
            except (KafkaException, OSError) as error:
                self.failures[f"{step.__name__}: {error}"[:150]] += 1
            if self.stop.wait(max(started + self.steps[step] - time.monotonic(), 0)):
                return

    def topic(self, number):
        name = f"topic-{number}"
        config = {"cleanup.policy": "compact"} if number % 3 == 0 else {}
        topic = NewTopic(name, 2, self.broker_count if number % 2 else 1, config=config)
        self.admin.create_topics([topic])[name].result(60)
        producer = Producer(self.settings | {"client.id": name, "enable.idempotence": True})
        for each in range(10):
            producer.produce(name, b"x" * 100, b"key", partition=each % 2)
            producer.poll(0.01)
        producer.flush(30)
        consumer = Consumer(self.settings | {"group.id": name, "fetch.wait.max.ms": 100})
        consumer.assign([TopicPartition(name, 0, 0), TopicPartition(name, 1, 0)])
        consumer.consume(10, 5)
        consumer.close()
        self.admin.delete_topics([name])[name].result(60)

    def group(self, number):
        name = f"group-{number}"
        protocol = "consumer" if number % 2 else "classic"
        own = {"group.id": name, "client.id": name, "group.protocol": protocol}
        consumer = Consumer(self.settings | own | {"auto.offset.reset": "earliest"})
        try:
            consumer.subscribe([STEADY])
            if consumer.poll(30):
                consumer.commit(asynchronous=False)
        finally:
            consumer.close()
        if number % 4 < 2:  # the other groups expire
            self.admin.delete_consumer_groups([name])[name].result(60)

    def transaction(self, number):
        name = f"transaction-{number}"
        producer = Producer(self.settings | {"transactional.id": name, "client.id": name})
        producer.init_transactions(60)
        for end in (producer.commit_transaction, producer.abort_transaction):
            producer.begin_transaction()
            for partition in range(3):
                producer.produce(STEADY, b"x" * 100, partition=partition)
            producer.flush(30)
            end(60)

    def connection(self, number):
        host, port = self.addresses[number % len(self.addresses)]
        with socket.create_connection((host, int(port)), 30) as link:
            if number % 5 == 0:  # the client leaves in the middle of a request
                link.sendall(API_VERSIONS[:7])
            else:
                link.sendall(API_VERSIONS)
                link.recv(4096)


def resident_mb(pid):
    listed = subprocess.run(["ps", "-o", "rss=", "-p", str(pid)], capture_output=True, check=True)
    return int(listed.stdout) / 1024


def measure(ready, options):
    """Run the load. Return the memory of each broker after each minute, and the load."""
    churn = Churn(ready["bootstrap_servers"], options.brokers)
    sizes = {name: [] for name in sorted(ready["pids"]) if "kbroker" in name}
    threads = [threading.Thread(target=churn.repeat, args=[step]) for step in churn.steps]
    for thread in threads:
        thread.start()
    try:
        for minute in range(1, options.minutes + 1):
            pause(60)
            for name, found in sizes.items():
                found.append(resident_mb(ready["pids"][name]))
            shown = " ".join(f"{found[-1]:.1f}" for found in sizes.values())
            print(f"minute {minute}: {shown} MB after {dict(churn.rounds)}", flush=True)
    finally:
        churn.stop.set()
        for thread in threads:
            thread.join()
    return sizes, churn


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--minutes", type=int, default=60)
    parser.add_argument("--brokers", type=int, default=3)
    parser.add_argument("--default-timeouts", action="store_true", help="let nothing expire")
    options = parser.parse_args()
    if options.minutes < 1:
        parser.error("--minutes must be at least 1")
    settings = {"group.initial.rebalance.delay.ms": 0}
    settings |= {} if options.default_timeouts else SHORT_TIMEOUTS
    command = [Path(sys.executable).parent / "duolog", "up", "--port", "0", "--json"]
    command += ["--brokers", str(options.brokers)]
    command += ["--topic", f"{STEADY}:3:retention.ms=60000,segment.ms=60000"]
    command += [f"--override={name}={value}" for name, value in settings.items()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as up:
        try:
            sizes, churn = measure(json.loads(up.stdout.readline()), options)
        finally:
            up.terminate()
    for text, count in churn.failures.items():
        print(f"failed {count} times: {text}")
    is_right = all(churn.rounds[step.__name__] >= 5 * options.minutes for step in churn.steps)
    if not is_right:
        print("the load was too low: a kind of step succeeded less than 5 times a minute")
    if options.minutes < 4:
        largest = max(map(max, sizes.values()))
        print(f"at most {largest:.1f} MB; a check of the growth needs at least 4 minutes")
        return int(not is_right or largest >= MAX_MB)
    for name, found in sizes.items():
        late = found[len(found) // 2 :]
        slope = statistics.linear_regression(range(len(late)), late).slope
        is_right &= max(found) < MAX_MB and slope <= MAX_MB_PER_MINUTE
        print(f"{name}: at most {max(found):.1f} MB, {slope:+.3f} MB a minute in the second half")
    print("flat" if is_right else "FAILED")
    return int(not is_right)


if __name__ == "__main__":
    sys.exit(main())
