"""Check docker-compose.yml on a Docker engine: `.venv/bin/python -m tests.deploy.check_compose`.

The check has its own Compose project, and removes its containers and volumes at the end. It needs
the ports of the file, so stop your own cluster first. Clients on the host are confluent-kafka and
kazoo; the client in the containers is the `duolog` command.

It then runs single servers with volumes at the paths of other images, also as another user and on
a tmpfs. An argument names the image of an earlier release, whose data must survive the upgrade.
"""

import itertools
import json
import logging
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any, Final
from urllib.request import urlopen

from confluent_kafka import Consumer, Producer
from kazoo.client import KazooClient

from duolog_cluster.image.volumes import KNOWN

PROJECT: Final = "duolog-check"
FILE: Final = Path(__file__).resolve().parents[2] / "docker-compose.yml"
KAFKA: Final = {"bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094", "log_level": 0}
ZOOKEEPER: Final = "127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183"
IMAGE: Final = "duolog:local"
TOPIC: Final = "orders"
PARTITIONS: Final = 6
SECONDS: Final = 120
"""Maximum time for one wait."""


class CheckFailedError(Exception):
    """The cluster did not behave as promised."""


def expect(what: str, found: object, expected: object) -> None:
    """Raise CheckFailedError unless both values are equal."""
    if found != expected:
        raise CheckFailedError(f"{what}: {found!r}, expected {expected!r}")


def docker(*words: str, status: int = 0) -> str:
    """Run Docker's command, check its exit status, and return its output."""
    command = ["docker", *words]
    done = subprocess.run(command, input="", capture_output=True, text=True, check=False)
    if done.returncode != status:
        output = (done.stdout + done.stderr)[-4000:]
        raise CheckFailedError(f"`{' '.join(command)}` has status {done.returncode}:\n{output}")
    return done.stdout.strip()


def compose(*words: str, status: int = 0) -> str:
    """Run a Compose command for the project of the check."""
    return docker("compose", "-p", PROJECT, "-f", str(FILE), *words, status=status)


def duolog(words: str, *, inside: str = "kbroker-1", status: int = 0) -> str:
    """Run the `duolog` command in a container."""
    return compose("exec", "-T", inside, "duolog", *words.split(), status=status)


def inspect(field: str) -> list[str]:
    """Return one property of each container."""
    return docker("inspect", "-f", "{{" + field + "}}", *compose("ps", "-aq").split()).split()


def up(*flags: str) -> str:
    """Start the containers that do not run, and return the report of the healthy cluster."""
    compose("up", "--wait", *flags)
    return duolog(f"cluster health --brokers 3 --wait {SECONDS}")


@contextmanager
def zookeeper() -> Iterator[KazooClient]:
    """Open a session from the host."""
    client = KazooClient(ZOOKEEPER)
    client.start(SECONDS)
    try:
        yield client
    finally:
        client.stop()
        client.close()


class Records:
    """Sends consecutive numbers from the host, and checks what consumers read."""

    def __init__(self) -> None:
        self.count = 0
        self._committed_count = 0
        self._producer = Producer({**KAFKA, "enable.idempotence": True})

    def send(self, count: int = 1000) -> None:
        """Send records, and wait until all are acknowledged."""
        errors: list[Any] = []
        for number in range(self.count, self.count + count):
            self._producer.produce(
                TOPIC,
                str(number),
                partition=number % PARTITIONS,
                on_delivery=lambda error, _: errors.append(error),
            )
        expect("records without an answer", self._producer.flush(SECONDS), 0)
        expect("errors of the producer", {str(each) for each in errors if each}, set())
        self.count += count

    def verify(self, inside: str = "kbroker-1") -> str:
        """Read all records in a container, and the new ones with a group on the host."""
        lines = duolog(f"consume {TOPIC} --exit", inside=inside).split()
        _compare([int(each) for each in lines], range(self.count))
        new = range(self._committed_count, self.count)
        consumer = Consumer({**KAFKA, "group.id": "check", "auto.offset.reset": "earliest"})
        try:
            consumer.subscribe([TOPIC])
            records = consumer.consume(len(new), SECONDS)
            expect("errors of the consumer", [each.error() for each in records if each.error()], [])
            _compare([int(each.value()) for each in records], new)
            consumer.commit(asynchronous=False)
        finally:
            consumer.close()
        self._committed_count = self.count
        return f"{self.count} records, none lost or doubled; the group read {len(new)} new ones"


def _compare(found: list[int], sent: range) -> None:
    expect("lost records", len(set(sent) - set(found)), 0)
    expect("doubled records", (Counter(found) - Counter(sent)).total(), 0)
    for partition in range(PARTITIONS):
        numbers = [each for each in found if each % PARTITIONS == partition]
        expect(f"partition {partition} is in order", numbers == sorted(numbers), True)


def post(port: int, path: str, **body: str) -> Any:
    """Call the console or the registry from the host."""
    with urlopen(f"http://127.0.0.1:{port}{path}", json.dumps(body).encode(), SECONDS) as response:
        return json.load(response)


def steps() -> Iterator[str]:
    """Run the check, and yield one line for each step that has passed."""
    yield f"built and started; {up('--build')}"
    expect("users", inspect(".Config.User"), ["10001:10001"] * 8)
    with zookeeper() as client:
        members = client.get("/zookeeper/config")[0]
    expect("the members have client addresses, which Curator would adopt", b";" in members, False)
    status = json.loads(duolog(f"zk status -z zkserver-1:2181 --all --wait {SECONDS} --json"))
    expect("voters that are found through one of them", status["voters_serving"], 3)
    duolog(f"topic create {TOPIC} -p {PARTITIONS}")
    records = Records()
    records.send()
    yield records.verify()
    schema = {"schemaType": "PROTOBUF", "schema": "message A {}"}
    expect("id of a schema", post(8081, "/subjects/a/versions", **schema)["id"], 1)
    expect(
        "the subject in the console",
        post(8080, "/api/plan/subject/delete", subject="a")["word"],
        "",
    )
    yield "the registry and the console serve"

    controller_id = json.loads(duolog("cluster describe --json"))["controller_id"]
    broker, survivor = f"kbroker-{controller_id}", f"kbroker-{controller_id % 3 + 1}"
    zkserver = f"zkserver-{json.loads(duolog('zk status --json'))['leader_id']}"
    with ThreadPoolExecutor() as threads:
        killing = threads.submit(compose, "kill", broker, zkserver)
        while not killing.done():
            records.send(100)
        killing.result()
    records.send()
    with zookeeper() as client:
        client.create("/check", b"kept")
    yield f"killed {broker} (controller) and {zkserver} (leader) under load; writes continue"
    duolog("zk status --all", inside=survivor, status=1)
    problems = duolog("cluster health", inside=survivor, status=1)
    for problem in (f"broker {controller_id} is down", f"{zkserver}:2181 is not serving"):
        expect(f"{problem!r} is in {problems!r}", problem in problems, True)
    yield records.verify(survivor)
    yield f"restarted both; {up()}"

    for replaced in (survivor, f"zkserver-{json.loads(duolog('zk status --json'))['leader_id']}"):
        compose("rm", "--stop", "--force", replaced)
        docker("volume", "rm", f"{PROJECT}_{replaced}")
        yield f"replaced {replaced} with an empty one; {up()}"
    duolog("cluster elect-leaders")
    records.send()
    yield records.verify()

    expect("restarts after crashes", inspect(".RestartCount"), ["0"] * 8)
    compose("stop")
    expect("exit statuses", inspect(".State.ExitCode"), ["0"] * 8)
    compose("down")
    yield "down; all eight services ended with status 0"
    yield f"up again; {up()}"
    with zookeeper() as client:
        expect("data of the znode", client.get("/check")[0], b"kept")
    records.send()
    yield records.verify()


@contextmanager
def single_broker(image: str, *paths: str, **options: object) -> Iterator[Callable[..., str]]:
    """Run `up` with a named volume at each path, and `down` afterwards. Yields a shell in it."""
    names = [PurePosixPath(path).name for path in paths]
    service = {
        "image": image,
        "environment": {"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:9092"},
        "volumes": [f"{name}:{path}" for name, path in zip(names, paths, strict=True)],
        "read_only": image == IMAGE,
        **options,
    }
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "compose.json")
        volumes = {name: {"labels": {PROJECT: ""}} for name in names}
        file.write_text(json.dumps({"services": {"kafka": service}, "volumes": volumes}))
        command = partial(docker, "compose", "-p", f"{PROJECT}-single", "-f", str(file))
        try:
            command("up", "--detach")
            yield partial(command, "exec", "-T", "kafka", "sh", "-ec")
        finally:
            command("rm", "--stop", "--force", "--volumes")  # only the anonymous ones
            command("down")


def remove_single_volumes() -> None:
    """Remove the named volumes of `single_broker`."""
    for name in docker("volume", "ls", "-q", "--filter", f"label={PROJECT}").split():
        docker("volume", "rm", name)


def volume_steps(earlier_image: str) -> Iterator[str]:
    """Check that a record survives `down` and `up`. The present image has a read-only root."""
    server = f"--bootstrap-server localhost:9092 --topic {TOPIC}"
    wait = f"duolog cluster health --wait {SECONDS} > /dev/null"
    write = f"{wait}; echo kept | kafka-console-producer {server} --producer-property acks=all"
    read = f"{wait}; duolog consume {TOPIC} --exit"
    for path in ("/tmp/kafka-logs", "/tmp/kraft-combined-logs"):
        remove_single_volumes()
        with single_broker(IMAGE, path) as shell:
            shell(write)
        with single_broker(IMAGE, path) as shell:
            expect(f"records in {path}", shell(read), "kept")
        yield f"a volume at {path} keeps a record through down and up"

        remove_single_volumes()
        with single_broker(earlier_image, "/data") as shell:
            shell(write)
        for paths in (["/data", path], [path]):
            with single_broker(IMAGE, *paths) as shell:
                expect(f"records with volumes at {paths}", shell(read), "kept")
        yield f"/data of {earlier_image} moves to an empty volume at {path}"

        # Only the inner volume outlives the container.
        remove_single_volumes()
        with single_broker(IMAGE, "/tmp", path) as shell:
            shell(write)
        docker("volume", "rm", f"{PROJECT}-single_tmp")
        with single_broker(IMAGE, "/tmp", path) as shell:
            expect(f"records in {path} inside /tmp", shell(read), "kept")
        yield f"a volume at {path} inside one at /tmp keeps a record"

        remove_single_volumes()
        with single_broker(earlier_image, "/data") as shell:
            shell(write)
        for paths in (["/data", "/tmp", path], ["/tmp", path]):
            with single_broker(IMAGE, *paths) as shell:
                expect(f"records with volumes at {paths}", shell(read), "kept")
        yield f"/data moves to an empty volume at {path} inside one at /tmp"


def user_steps() -> Iterator[str]:
    """Check that each data path works for another user, as a volume and as a tmpfs."""
    variables = {"kbroker": {"KAFKA_BROKER_ID": "1"}, "zkserver": {"ZOO_MY_ID": "1"}}
    waits = {"kbroker": "cluster health", "zkserver": "zk status -z localhost:2181"}
    for daemon, paths in KNOWN.items():
        for path in (*paths, "/data"):
            options = {"user": "1000", "environment": variables[daemon]}
            check = (
                f"duolog {waits[daemon]} --wait {SECONDS} > /dev/null; stat -c %u {path}/{daemon}"
            )
            remove_single_volumes()
            with single_broker(IMAGE, path, **options) as shell:
                expect(f"owner of the data in a volume at {path}", shell(check), "1000")
            with single_broker(IMAGE, tmpfs=[*{path, "/data"}], **options) as shell:
                expect(f"owner of the data in a tmpfs at {path}", shell(check), "1000")
        yield f"{daemon} runs as user 1000 with a volume or a tmpfs at {len(paths) + 1} paths"
    modes = docker("run", "--rm", IMAGE, "sh", "-c", "stat -c %a /secrets/*").split()
    expect("modes of the folders for secrets", modes, ["700"] * 4)


def main() -> int:
    """Run the check and return the exit status."""
    logging.getLogger("kazoo").setLevel(logging.ERROR)  # it warns about the killed server
    try:
        compose("down", "--volumes")
    except (CheckFailedError, FileNotFoundError) as error:
        print(f"the check needs a running Docker engine with Compose: {error}", file=sys.stderr)
        return 2
    start = time.monotonic()
    try:
        earlier_image = next(iter(sys.argv[1:]), IMAGE)
        for line in itertools.chain(steps(), volume_steps(earlier_image), user_steps()):
            print(f"{time.monotonic() - start:5.1f} s  {line}", flush=True)
    except CheckFailedError as error:
        print(compose("logs", "--tail", "30"), f"failed: {error}", sep="\n", file=sys.stderr)
        return 1
    finally:
        compose("down", "--volumes")
        remove_single_volumes()
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
