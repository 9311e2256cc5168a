"""The example in `examples/connect`: two workers copy a file, and one of them is killed."""

import json
import urllib.request
from contextlib import ExitStack, chdir
from pathlib import Path
from typing import Any

from tests.harness import ROOT
from tests.harness.ports import free_ports
from tests.oracle.kafka.servers import start_kbroker

from .programs import require, start, until

FILES = ROOT / "examples/connect"
LINE_COUNT = 1000


def _call(worker: str, path: str, body: bytes | None = None) -> Any:
    """Return the answer of a worker; None while it starts or rebalances."""
    request = urllib.request.Request(f"http://{worker}{path}", body)
    request.add_header("Content-Type", "application/json")
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
            return json.load(answer)
    except OSError:
        return None


def distributed(directory: Path) -> None:
    """The second worker must continue at the position that the first one has stored."""
    source, sink = directory / "input.txt", directory / "output.txt"
    lines = [f"line {number}\n" for number in range(2 * LINE_COUNT)]
    source.write_text("".join(lines[:LINE_COUNT]))
    sink.touch()
    with ExitStack() as stack, chdir(directory):
        port, _ = start_kbroker(stack, directory, None, is_secure=False)
        workers = {}
        for each in free_ports(2):
            address = f"127.0.0.1:{each}"
            addresses = {"bootstrap.servers": f"127.0.0.1:{port}", "listeners": f"http://{address}"}
            copy = directory / f"worker-{each}.properties"
            process = start("cli.ConnectDistributed", FILES / "worker.properties", copy, addresses)
            stack.callback(process.kill)
            workers[address] = process
        until("the workers start", lambda: all(_call(each, "/health") for each in workers))
        first = min(workers)
        for name in ("source.json", "sink.json"):
            body = (FILES / name).read_bytes()
            until(f"{name} is accepted", lambda body=body: _call(first, "/connectors", body))
        until("the lines arrive", lambda: sink.read_text() == source.read_text())
        stored = f'"position": {source.stat().st_size}'
        path = "/connectors/read-lines"
        until(
            "the position is stored", lambda: stored in json.dumps(_call(first, f"{path}/offsets"))
        )
        (task,) = until("the task has a state", lambda: _call(first, f"{path}/status"))["tasks"]
        workers[task["worker_id"]].kill()
        with source.open("a") as file:
            file.writelines(lines[LINE_COUNT:])
        until("the other worker continues", lambda: sink.read_text().endswith(lines[-1]))
    copied = sink.read_text().splitlines(keepends=True)
    require(list(dict.fromkeys(copied)) == lines, "lines are missing or out of order")
    repeated = len(copied) - len(lines)
    print(f"examples/connect: {len(lines)} lines across the kill of a worker, {repeated} twice")
