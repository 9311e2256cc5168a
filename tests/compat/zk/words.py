"""Compare what Apache ZooKeeper and zkserver report to operators.

    python -m tests.compat.zk.words [WORD-OR-COMMAND ...]

Both servers get the same sessions, ephemeral znodes and watches. The program then queries every
four-letter word and every command of both, masks numbers, addresses, dates and file paths, and
prints the remaining differences. Intended differences are listed in `MEANT` with their reasons.

Exit status: 1 if there is any other difference, 2 without Apache ZooKeeper. Its HTTP port needs the
jars of Jetty and of the servlet API.
"""

import asyncio
import contextlib
import json
import re
import shutil
import struct
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from duolog import ZkClient
from duolog_cluster.launch.processes import zkserver
from duolog_cluster.ports import free_ports
from tests.harness.originals import ApacheZooKeeper, zookeeper_problem
from tests.jute_support import OPEN_ACL, JuteClient
from zkserver.config import FOUR_LETTER_WORDS
from zkserver.server.commands import COMMANDS

OURS = "has zkserver's own names instead of those of Java"
MEANT = {
    "conf": "zkserver's settings follow those of ZooKeeper",
    "envi": OURS,
    "mntr": "without metrics of ensembles and of the JVM; metrics of the log also have quantiles",
    "/configuration": "zkserver's settings are added",
    "/environment": OURS,
    "/leader": "a standalone server reports itself; ZooKeeper reports that it is not initialized",
    "/monitor": "same as mntr",
    "/server_stats": "without fields for TLS and authentication",
    "/snapshot": "does not exist in ZooKeeper 3.8",
    "/stats": "same as server_stats",
    "/system_properties": OURS,
}


async def fill_zookeeper(port: int) -> list[JuteClient]:
    """Create the sessions, ephemerals and watches. Keep the result to keep the sessions open."""
    first = await JuteClient.open(port, timeout_ms=10_000)
    second = await JuteClient.open(port, timeout_ms=30_000)
    await first.call(1, ("/app", b"x" * 10, OPEN_ACL, 0))
    for session, path in ((first, "/app/e1"), (first, "/app/e2"), (second, "/app/e3")):
        await session.call(1, (path, b"", OPEN_ACL, 1))
    await second.call(4, ("/app", True))
    await second.call(3, ("/none", True))
    await second.call(3, ("/deep", True))
    return [first, second]


async def fill_ours(port: int, stack: contextlib.AsyncExitStack) -> None:
    address = f"127.0.0.1:{port}"
    first = await stack.enter_async_context(ZkClient(address, session_timeout=10))
    second = await stack.enter_async_context(ZkClient(address, session_timeout=30))
    await first.create("/app", b"x" * 10)
    for client, path in ((first, "/app/e1"), (first, "/app/e2"), (second, "/app/e3")):
        await client.create(path, b"", ephemeral=True)
    await second.get("/app", watch=lambda _event: None)
    await second.exists("/none", watch=lambda _event: None)
    await second.exists("/deep", watch=lambda _event: None)


@contextlib.asynccontextmanager
async def zookeeper(directory: str) -> AsyncIterator[tuple[int, int]]:
    """Run Apache ZooKeeper and yield its client port and its HTTP port."""
    (http_port,) = free_ports(1)
    server = ApacheZooKeeper(Path(directory) / "zookeeper", flags=["-Xmx256m"])
    server.settings = {
        "admin.enableServer": "true",
        "admin.serverAddress": "127.0.0.1",
        "admin.serverPort": http_port,
    }
    with server.run():
        async with asyncio.timeout(60):
            while not await command(http_port, "ruok"):
                continue
        yield server.port, http_port


async def word(port: int, name: str) -> str:
    argument = struct.pack(">q", 306) if name == "stmk" else b""
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return ""
    writer.write(name.encode() + argument)
    try:
        async with asyncio.timeout(5):
            return (await reader.read()).decode()
    except TimeoutError, ConnectionError:  # the server is still starting
        return ""
    finally:
        writer.close()


async def command(port: int, name: str) -> dict[str, Any]:
    def ask() -> bytes:
        method = "POST" if name == "snapshot" else "GET"
        url = f"http://127.0.0.1:{port}/commands/{name}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, method=method)) as response:
                return response.read()  # type: ignore[no-any-return]
        except urllib.error.HTTPError as error:
            return error.read()
        except OSError:
            return b""

    try:
        return json.loads(await asyncio.to_thread(ask) or b"{}")  # type: ignore[no-any-return]
    except ValueError:
        return {}


def shape(answer: str) -> list[str]:
    """Return the distinct lines of an answer, with variable parts masked."""
    masks = (
        (r"^Zookeeper version: .*", "Zookeeper version: V"),
        (r"expire at .*:$", "expire at DATE:"),
        (r"/?127\.0\.0\.1:\d+", "ADDRESS"),
        (r"=/.*", "=PATH"),
        (r"0x[0-9a-f]+", "HEX"),
        (r"-?\d+(\.\d+)?", "N"),
    )
    lines: dict[str, None] = {}
    for line in answer.split("\n"):
        masked = line
        for pattern, mask in masks:
            masked = re.sub(pattern, mask, masked)
        lines[masked] = None
    return sorted(lines)


def keys(value: Any) -> Any:
    """Replace the values of a JSON document by types, and mask ids and paths in its keys."""
    if isinstance(value, dict):
        return {re.sub(r"^-?\d+$|^/.*", "KEY", key): keys(each) for key, each in value.items()}
    if isinstance(value, list):
        return [keys(value[0])] if value else []
    return type(value).__name__


async def compare(wanted: list[str]) -> int:
    problem = zookeeper_problem()
    if problem is not None:
        print(problem, file=sys.stderr)
        return 2
    differing = 0
    async with contextlib.AsyncExitStack() as stack:
        directory = tempfile.mkdtemp(prefix="compare-words-")
        stack.callback(shutil.rmtree, directory)
        theirs, their_http = await stack.enter_async_context(zookeeper(directory))
        arguments = ["--http-port", "0", "--four-letter-words", "*"]
        daemon = zkserver(f"{directory}/ours", 0, arguments)
        await daemon.start()
        stack.push_async_callback(daemon.stop)
        ours, our_http = daemon.port, int(daemon.announced["http_port"])
        sessions = await fill_zookeeper(theirs)
        stack.callback(lambda: [each.writer.close() for each in sessions])
        await fill_ours(ours, stack)
        names = [*FOUR_LETTER_WORDS, "zzzz", *(f"/{each.names[0]}" for each in COMMANDS)]
        for name in wanted or names:
            if name.startswith("/"):
                pair = [keys(await command(port, name[1:])) for port in (their_http, our_http)]
            else:
                pair = [shape(await word(port, name)) for port in (theirs, ours)]
            meant = MEANT.get(name)
            if pair[0] == pair[1]:
                print(f"{name}: equal")
            elif meant is not None and not wanted:
                print(f"{name}: differs as intended: {meant}")
            else:
                differing += 1
                print(f"{name}: DIFFERS\n  ZooKeeper {pair[0]}\n  zkserver  {pair[1]}")
    return 1 if differing else 0


def main(wanted: list[str]) -> int:
    return asyncio.run(compare(wanted))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
