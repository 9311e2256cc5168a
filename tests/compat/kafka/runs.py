"""Run the program of a client against a broker and collect the outcome of each scenario."""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from duolog_cluster.launch.processes import ProcessCluster

LINE_SECONDS: Final = 100.0
"""Maximum time between two lines of the program; each scenario has its own, shorter limit."""
END_SECONDS: Final = 10.0
"""Maximum time between the last line of the program and its end."""


class Outcome(NamedTuple):
    """The outcome of one scenario."""

    status: str
    """`ok`, `failed`, or `absent`: the client has no such feature."""
    reason: str = ""


class Run(NamedTuple):
    """All outcomes of a client."""

    version: str
    outcomes: dict[str, Outcome]


async def run_client(pair: ProcessCluster, command: Sequence[str], names: Sequence[str]) -> Run:
    """Run scenarios of a client. A scenario without an outcome counts as failed."""
    process = await asyncio.create_subprocess_exec(
        *command,
        pair.bootstrap_servers,
        *names,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    assert process.stdin is not None and process.stderr is not None
    errors = asyncio.create_task(_last_line(process.stderr))
    version = "unknown version"
    outcomes: dict[str, Outcome] = {}
    ending = "the program ended"
    try:
        while line := await _line(process):
            word, _, rest = line.partition(" ")
            if word == "version":
                version = rest
            elif word == "restart":
                await pair.kbroker.stop()
                await pair.kbroker.start()
                process.stdin.write(b"restarted\n")
            elif word in names:
                status, _, reason = rest.partition(" ")
                outcomes[word] = Outcome(status, reason)
        async with asyncio.timeout(END_SECONDS):
            await process.wait()
    except TimeoutError:
        ending = f"no outcome within {LINE_SECONDS:.0f} s"
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    last = await errors
    missing = Outcome("failed", f"{ending}: {last}" if last else ending)
    return Run(version, {name: outcomes.get(name, missing) for name in names})


async def _line(process: asyncio.subprocess.Process) -> str:
    assert process.stdout is not None
    async with asyncio.timeout(LINE_SECONDS):
        return (await process.stdout.readline()).decode(errors="replace").rstrip("\n")


async def _last_line(stream: asyncio.StreamReader) -> str:
    """Read a stream to its end, so that the program never waits, and return the last line."""
    last = b""
    while data := await stream.read(1 << 16):
        last = (last + data)[-500:]
    return (last.decode(errors="replace").strip().splitlines() or [""])[-1]
