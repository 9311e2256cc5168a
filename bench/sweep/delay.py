"""A TCP proxy on loopback that delays the data of both directions.

python -m bench.sweep.delay PORT TARGET_PORT ROUND_TRIP_MS
"""

import asyncio
import contextlib
import sys
from pathlib import Path

import uvloop
from tests.harness.processes import Process


def proxy(directory: Path, port: int, target_port: int, round_trip_ms: int) -> Process:
    """Start the proxy in a process of its own."""
    command = [sys.executable, "-m", __name__, str(port), str(target_port), str(round_trip_ms)]
    process = Process(command, directory / "proxy.log", speaks=True)
    process.first_line()
    return process


class Relay:
    """The proxy, on the current event loop."""

    def __init__(self, target_port: int, round_trip_ms: int) -> None:
        self._target_port = target_port
        self._delay_s = round_trip_ms / 2000

    async def listen(self, port: int) -> asyncio.Server:
        """Begin to accept connections."""
        return await asyncio.start_server(self._connect, "127.0.0.1", port, limit=1 << 20)

    async def _connect(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        server, to_server = await asyncio.open_connection(
            "127.0.0.1", self._target_port, limit=1 << 20
        )
        await asyncio.gather(self._forward(client, to_server), self._forward(server, to_client))

    async def _forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def deliver() -> None:
            while True:
                due, data = await pieces.get()
                if due > loop.time():
                    await asyncio.sleep(due - loop.time())
                if not data or sink.is_closing():
                    return
                sink.write(data)

        delivering = asyncio.create_task(deliver())
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 20):
                pieces.put_nowait((loop.time() + self._delay_s, data))
        pieces.put_nowait((0, b""))
        await delivering
        sink.close()


async def _serve(port: int, target_port: int, round_trip_ms: int) -> None:
    listener = await Relay(target_port, round_trip_ms).listen(port)
    print("listening", flush=True)
    await listener.serve_forever()


if __name__ == "__main__":
    uvloop.run(_serve(*map(int, sys.argv[1:])))
