"""Steps that the tests of this folder share."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import urllib.request

from duolog import Consumer, Producer
from tests.harness import ROOT
from tests.harness.waits import wait

LIMIT_S = 90


async def fill(kafka, topic, count, **settings):
    """Store the numbers below `count`, each in the partition `number % 3`."""
    async with Producer(**kafka, **settings) as producer:
        sent = [await producer.send(topic, b"%d" % n, partition=n % 3) for n in range(count)]
        return await asyncio.gather(*sent)


def reader(kafka, *topics, **settings):
    usual = {"auto_offset_reset": "earliest", "enable_auto_commit": False}
    return Consumer(*topics, **kafka, **usual | settings)


async def take(consumer, count):
    found = []
    async with asyncio.timeout(LIMIT_S):
        while len(found) < count:
            for records in (await consumer.getmany(timeout_ms=500)).values():
                found += records
    return found


def numbers(records):
    return sorted(int(each.value) for each in records)


async def eventually(read, expected):
    """Wait until `await read()` returns `expected`: brokers learn of a change one by one."""
    deadline = asyncio.get_running_loop().time() + LIMIT_S
    while (found := await read()) != expected and asyncio.get_running_loop().time() < deadline:
        await wait(0.1)
    assert found == expected


@contextlib.contextmanager
def running(command, **options):
    quiet = {"stdout": subprocess.DEVNULL, "start_new_session": True}
    with subprocess.Popen(command, **{"cwd": ROOT} | quiet | options) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def call(port, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json"}
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, headers)
    with urllib.request.urlopen(request, timeout=LIMIT_S) as response:
        return json.load(response)
