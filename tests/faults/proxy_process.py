"""The process that runs the proxies of a `proxies.Network`.

Each line on stdin is a JSON list with the name of a method of `Proxies` and its arguments. The
process confirms each call with an empty line, and exits at the end of its input.
"""

import asyncio
import contextlib
import json
import os
import sys
from collections import defaultdict
from functools import cache, partial
from pathlib import Path
from typing import Final

_PIECE_BYTES: Final = 65_536


class Proxies:
    """All proxies of a network; initially no direction is cut."""

    def __init__(self) -> None:
        self._open: dict[tuple[int, int], asyncio.Event] = defaultdict(_open_way)
        """By the ids of the sending and the receiving server."""
        self._listeners: dict[int, asyncio.Server] = {}
        """By port."""
        self._pids: dict[int, int | None] = {}
        """The process of each server; None while it does not run."""
        self._connections: set[asyncio.Task[None]] = set()
        """The event loop keeps only weak references to its tasks."""

    async def cut(self, ways: list[list[int]]) -> None:
        for source_id, target_id in ways:
            self._open[source_id, target_id].clear()

    async def heal(self, ways: list[list[int]]) -> None:
        for source_id, target_id in ways:
            self._open[source_id, target_id].set()

    async def listen(
        self, source_id: int | None, target_id: int, port: int, real_port: int
    ) -> None:
        """Forward `port` to `real_port`. Without `source_id`, each sender is looked up."""
        accept = partial(self._accept, source_id, target_id, real_port)
        self._listeners[port] = await asyncio.start_server(
            accept, "127.0.0.1", port, limit=_PIECE_BYTES
        )

    async def set_pid(self, server_id: int, pid: int | None, port: int, real_port: int) -> None:
        """Note that a server has started or ended. Its proxy listens only while it runs."""
        self._pids[server_id] = pid
        if port in self._listeners:
            self._listeners.pop(port).close()
        if pid is not None:
            await self.listen(None, server_id, port, real_port)

    def _accept(
        self,
        source_id: int | None,
        target_id: int,
        real_port: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        if source_id is None and (peer := writer.get_extra_info("peername")):
            source_id = self._owner(peer[1], writer.get_extra_info("sockname")[1])
        if source_id is None:
            writer.transport.abort()  # the connection is closed already
            return

        task = asyncio.create_task(self._carry((source_id, target_id), reader, writer, real_port))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def _carry(
        self,
        way: tuple[int, int],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        real_port: int,
    ) -> None:
        there, back = self._open[way], self._open[way[::-1]]
        await there.wait()  # a connection attempt needs both directions
        await back.wait()
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.callback(writer.transport.abort)
            far_reader, far_writer = await asyncio.open_connection(
                "127.0.0.1", real_port, limit=_PIECE_BYTES
            )
            stack.callback(far_writer.transport.abort)
            await asyncio.gather(_pump(reader, far_writer, there), _pump(far_reader, writer, back))

    def _owner(self, port: int, far_port: int) -> int | None:
        """Return the id of the server with a connection from `port` to `far_port`. Needs Linux."""
        ends = f":{port:04X} 0100007F:{far_port:04X} "
        asyncio.get_running_loop().call_soon(_sockets.cache_clear)
        lines = _sockets()
        sockets = {f"socket:[{line.split()[9]}]" for line in lines if ends in line}
        for server_id, pid in self._pids.items():
            if pid is not None and sockets & _open_files(pid):
                return server_id
        return None


@cache
def _sockets() -> list[str]:
    """Read the system's sockets, once for all connections that one turn of the loop begins.

    With thousands of closed sockets, a read for each connection would outlast the peers' timeout.
    """
    return Path("/proc/net/tcp").read_text().splitlines()


def _open_files(pid: int) -> set[str]:
    found = set()
    with contextlib.suppress(OSError):  # the process has ended
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # the file was closed
                found.add(os.readlink(f"/proc/{pid}/fd/{name}"))
    return found


def _open_way() -> asyncio.Event:
    is_open = asyncio.Event()
    is_open.set()
    return is_open


async def _pump(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_open: asyncio.Event
) -> None:
    """Forward data in one direction until an end closes, and then close the other end."""
    with contextlib.suppress(OSError):
        while data := await reader.read(_PIECE_BYTES):
            await is_open.wait()
            writer.write(data)
            await writer.drain()
    await is_open.wait()
    writer.close()


async def main() -> None:
    """Run the calls on stdin."""
    proxies = Proxies()
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        await getattr(proxies, name)(*arguments)
        print(flush=True)


if __name__ == "__main__":
    asyncio.run(main())
