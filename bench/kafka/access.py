"""The claims about unfinished logins and about quotas, on a SASL_SSL listener.

    python -m bench.kafka.access

- 2,000 connections that never finish their login at most double the p99 of a producer that sends
  one record at a time, from their arrival until their timeout, and take at most 200 MB. The second
  column has the same producer without them. A quarter each stops before the TLS handshake, within
  it, within SCRAM, and within a request of the maximum size.
- confluent-kafka produces and consumes within 10 % of its user's quota, after the first burst.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import socket
import ssl
import struct
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.harness.processes import Daemon, NoFigureError, Process, zkserver

from duolog import Admin, QuotaEntity
from duolog_cluster.security.certificates import Authority

from ..common.session import Figures, Row, Session, Wanted, claim, parser

QUOTA_BYTES: Final = 2_000_000
VALUE: Final = b"x" * 1000
BURST_S: Final = 2
PASSWORD: Final = "benchmark"

Settings = dict[str, Any]


def hold(port: int, connections: int, ca_file: str) -> None:
    """Open connections after a line on stdin, print the time, and wait until all are closed."""
    context = ssl.create_default_context(cafile=ca_file)
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    handshake = struct.pack(">ihhihh13s", 25, 17, 1, 1, -1, 13, b"SCRAM-SHA-256")
    first = struct.pack(">ihhihi13s", 27, 36, 0, 2, -1, 13, b"n,,n=user,r=1")
    stages = b"", hello.read(), handshake + first, struct.pack(">i", 32_768) + bytes(32_767)
    input()
    print("started", flush=True)
    held = []
    for number in range(connections):
        each = socket.create_connection(("127.0.0.1", port), 60)
        if number % 4 >= 2:
            each = context.wrap_socket(each, server_hostname="localhost")
        each.sendall(stages[number % 4])
        held.append(each)
    print(time.monotonic(), flush=True)
    for each in held:
        with each, suppress(ConnectionError, ssl.SSLError):
            while each.recv(65_536):
                pass


def round_trips(producer: Producer, seconds: float, flood: Callable[[], Process] | None) -> Figures:
    """Send one record at a time, for `seconds` or until the process of `flood` has ended."""
    took: list[tuple[float, float]] = []
    with ExitStack() as stack:
        process = None if flood is None else stack.enter_context(flood())
        if process is not None:
            process.ask("")
        arrived, end = float("inf"), time.monotonic() + seconds
        while time.monotonic() < end if process is None else process.popen.poll() is None:
            start = time.monotonic()
            producer.produce("latency", VALUE, on_delivery=_check)
            if not producer.poll(30):
                raise NoFigureError("a record was not acknowledged within 30 s")
            took.append(((time.monotonic() - start) * 1e3, start))
        if process is not None:
            if process.popen.returncode:
                raise process.problem("failed")
            arrived = float(process.first_line())
    took.sort()
    early = [ms for ms, start in took if start < arrived]
    late = [ms for ms, start in took if start >= arrived] or early
    return {
        "late_p99": late[len(late) * 99 // 100],
        "p99": took[len(took) * 99 // 100][0],
        "early_p99": early[len(early) * 99 // 100],
        "max": took[-1][0],
    }


def _check(error: object, _record: object) -> None:
    if error is not None:
        raise NoFigureError(f"a record was refused: {error}")


def rate_of(step: Callable[[], int], seconds: float) -> float:
    """Return the bytes per second between the ends of two pauses. `step` returns records."""
    start = last = time.monotonic()
    total, marks = 0, []
    while time.monotonic() < start + BURST_S + seconds:
        if records := step():
            now = time.monotonic()
            if now - last > 0.1 and now > start + BURST_S:
                marks.append((now, total))
            last, total = now, total + records
    if len(marks) < 2:
        raise NoFigureError("the broker did not pause the client")
    return (marks[-1][1] - marks[0][1]) * len(VALUE) / (marks[-1][0] - marks[0][0])


def quota_rates(settings: Settings, seconds: float) -> dict[str, float]:
    """Return the rates of a producer and of a consumer that try to exceed their quotas."""
    producer = Producer(settings | {"queue.buffering.max.messages": 5000})

    def produce() -> int:
        with suppress(BufferError):
            while True:
                producer.produce("quota", VALUE, on_delivery=_check)
        waiting = len(producer)
        producer.poll(0.01)
        return waiting - len(producer)

    produced = rate_of(produce, seconds)
    producer.flush(30)
    with closing(Consumer(settings | {"group.id": "g", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition("quota", 0, 0)])
        consumed = rate_of(lambda: len(consumer.consume(10_000, 0.01)), seconds)
    return {"produce": produced, "consume": consumed}


async def set_quotas(port: int, ca_file: str) -> None:
    """Limit both rates of the user."""
    async with Admin(
        bootstrap_servers=f"127.0.0.1:{port}",
        security_protocol="SASL_SSL",
        ssl_context=ssl.create_default_context(cafile=ca_file),
        sasl_mechanism="PLAIN",
        sasl_plain_username="user",
        sasl_plain_password=PASSWORD,
    ) as admin:
        rates = dict.fromkeys(["producer_byte_rate", "consumer_byte_rate"], QUOTA_BYTES)
        await admin.alter_client_quotas(QuotaEntity(user="user"), rates)


def _private(path: Path, text: str) -> str:
    path.touch(0o600)
    path.write_text(text)
    return str(path)


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    directory, connections, seconds = session.directory, arguments.connections, arguments.seconds
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * connections + 1000), hard))
    authority = Authority.create("bench")
    ca_file = _private(directory / "ca.pem", authority.certificate)
    keystore = authority.issue("broker", ["localhost", "127.0.0.1"])
    flags = [
        *("--listeners=SASL_SSL://127.0.0.1:0", "--durability=replicated"),
        *("--ssl-keystore-location", _private(directory / "broker.pem", keystore)),
        *("--sasl-users-file", _private(directory / "users", f"user={PASSWORD}")),
        f"--max-connections-per-ip={connections + 100}",
        f"--max-unauthenticated-connections={connections}",
        f"--authentication-timeout-ms={int(seconds * 1000)}",
    ]
    with (
        zkserver(directory / "zk") as zk,
        Daemon("kbroker", directory / "kb", f"--zookeeper=127.0.0.1:{zk.port}", *flags) as broker,
    ):
        settings: Settings = {
            "bootstrap.servers": f"127.0.0.1:{broker.port}",
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": ca_file,
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "user",
            "sasl.password": PASSWORD,
            "log_level": 0,
        }
        code = f"import bench.kafka.access as a; a.hold({broker.port}, {connections}, {ca_file!r})"
        command = [sys.executable, "-c", code]
        flood = partial(Process, command, directory / "flood.log", speaks=True, listens=True)
        measure = partial(round_trips, Producer(settings | {"linger.ms": 0}))
        measure(1, None)
        idle_mb = broker.rss_mb()
        pairs = session.alternate(
            "logins", partial(measure, seconds, flood), partial(measure, seconds / 2, None)
        )
        grown_mb = broker.rss_mb("VmHWM") - idle_mb
        session.add(
            pairs.row(f"p99 beside {connections} unfinished logins", "ms", "p99", Wanted(2, True)),
            pairs.row("p99 only while they arrive", "ms", "early_p99"),
            pairs.row("p99 only after their arrival", "ms", "late_p99"),
            pairs.row("longest round trip", "ms", "max", Wanted(100, True, True)),
            Row("their memory at the peak", "MB", [grown_mb], [], Wanted(200, True, True)),
        )
        asyncio.run(set_quotas(broker.port, ca_file))
        for what, rate in quota_rates(settings, seconds).items():
            error = abs(rate / QUOTA_BYTES - 1) * 100
            session.add(
                Row(f"{what}: distance from quota", "%", [error], [], Wanted(10, True, True))
            )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("--connections", type=int, default=2000, help="default %(default)s")
    options.add_argument(
        "--seconds", type=float, default=10, help="login timeout, and time of each quota run"
    )
    return claim("Unfinished logins and quotas", options.parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
