"""Test the load generator: `zkload_native` must accept a correct server and detect every fault.

    python -m bench.zk.selftest

A small server in this process keeps znodes in memory and supports both protocols. In each run it
has one fault, which affects a small part of its replies. A generator that does not detect such a
fault could report the speed of a broken server.
"""

import asyncio
import struct
import sys
import time
from typing import Final, NamedTuple, Protocol

from duolog_protocol.apis import (
    API_VERSIONS,
    ApiVersionsResponse,
    Feature,
    api_ranges,
    encode_error,
    encode_event,
    read_message,
)
from duolog_protocol.connection import ServerConnection
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.native.envelope import read_request
from duolog_protocol.types import Stat
from duolog_protocol.zk import zk_messages as zk

from ..common import programs
from . import generator
from .generator import GeneratorError
from .plan import Dialect, Jute, Kind, Native, text

EVERY: Final = 97
"""A fault affects one of this number of replies."""


class Fault(NamedTuple):
    """One kind of fault."""

    name: str
    noticed: str
    """Expected part of the generator's error message."""
    mix: dict[Kind, int] = {Kind.GET: 3, Kind.SET: 1}  # noqa: RUF012 - constant
    dialects: tuple[int, ...] = (Native.number, Jute.number)


_GETS: Final = {Kind.GET: 1}
_SETS: Final = {Kind.SET: 1}
_NATIVE: Final = (Native.number,)
FAULTS: Final = (
    Fault("wrong correlation id", "instead of"),
    Fault("two replies swapped", "instead of"),
    Fault("error code", "error code"),
    Fault("data one byte short", "wrong data", _GETS),
    Fault("one byte of data changed", "wrong data", _GETS),
    Fault("data of another znode", "wrong data", _GETS),
    Fault("data from before the set", "wrong data", _SETS),
    Fault("wrong data length in the Stat", "bytes of data"),
    Fault("czxid changed", "czxid changed"),
    Fault("mzxid from the future", "not between"),
    Fault("mzxid of the previous set", "", _SETS),
    Fault("version does not increase", "", _SETS),
    Fault("version decreases", "version", {Kind.GET: 1, Kind.SET: 1}),
    Fault("zxid decreases", "on one connection"),
    Fault("set forgotten", "version"),
    Fault("frame one byte too long", "malformed"),
    Fault("frame one byte too short", "malformed"),
    Fault("one field too many", "number of fields", dialects=_NATIVE),
    Fault("correlation id in fewer bytes", "five bytes", dialects=_NATIVE),
    Fault("header longer than the frame", "longer than the frame", dialects=_NATIVE),
    Fault("an event without a watch", "instead of", dialects=_NATIVE),
    Fault("one reply missing", "instead of"),
    Fault("no more replies", "no reply"),
    Fault("connection closed", "lost"),
    Fault("no session", "no id"),
)


class Znode:
    """A znode with its data and Stat."""

    def __init__(self, data: bytes, zxid: int) -> None:
        now_ms = int(time.time() * 1000)
        self.data, self.before = data, data
        self.stat = Stat(zxid, zxid, now_ms, now_ms, 0, 0, 0, 0, len(data), 0, zxid)


class Replier(Protocol):
    """Encodes replies of one protocol. Each method returns a complete frame."""

    def created(self, correlation_id: int, zxid: int, path: str, stat: Stat) -> bytes:
        """Reply to a create."""

    def read(self, correlation_id: int, zxid: int, stat: Stat, data: bytes) -> bytes:
        """Reply to a get."""

    def changed(self, correlation_id: int, zxid: int, stat: Stat) -> bytes:
        """Reply to a set."""

    def failed(self, correlation_id: int, zxid: int) -> bytes:
        """Reply with an error."""

    def closed(self, correlation_id: int, zxid: int) -> bytes:
        """Reply to the end of the session."""


class NativeReplier:
    """Encodes native frames with the project's own codec."""

    def created(self, correlation_id: int, zxid: int, path: str, stat: Stat) -> bytes:
        message = zk.CreateResponse(path, stat)
        return b"".join(zk.CREATE.encode_response(correlation_id, zxid, message, 0))

    def read(self, correlation_id: int, zxid: int, stat: Stat, data: bytes) -> bytes:
        message = zk.GetDataResponse(stat, data)
        return b"".join(zk.GET_DATA.encode_response(correlation_id, zxid, message, 0))

    def changed(self, correlation_id: int, zxid: int, stat: Stat) -> bytes:
        message = zk.StatResponse(stat)
        return b"".join(zk.SET_DATA.encode_response(correlation_id, zxid, message, 0))

    def failed(self, correlation_id: int, zxid: int) -> bytes:
        return b"".join(encode_error(correlation_id, ZkErrorCode.SYSTEM_ERROR, zxid, "broken"))

    def closed(self, correlation_id: int, zxid: int) -> bytes:
        return b"".join(zk.CLOSE_SESSION.encode_response(correlation_id, zxid, zk.Empty(), 0))


class JuteReplier:
    """Encodes replies as Apache ZooKeeper does."""

    def _frame(self, xid: int, zxid: int, error: int, body: bytes = b"") -> bytes:
        return text(struct.pack(">Iqi", xid, zxid, error) + body)

    def created(self, correlation_id: int, zxid: int, path: str, stat: Stat) -> bytes:
        return self._frame(correlation_id, zxid, 0, text(path.encode()))

    def read(self, correlation_id: int, zxid: int, stat: Stat, data: bytes) -> bytes:
        return self._frame(correlation_id, zxid, 0, text(data) + _jute_stat(stat))

    def changed(self, correlation_id: int, zxid: int, stat: Stat) -> bytes:
        return self._frame(correlation_id, zxid, 0, _jute_stat(stat))

    def failed(self, correlation_id: int, zxid: int) -> bytes:
        return self._frame(correlation_id, zxid, ZkErrorCode.SYSTEM_ERROR)

    def closed(self, correlation_id: int, zxid: int) -> bytes:
        return self._frame(correlation_id, zxid, 0)


def _jute_stat(stat: Stat) -> bytes:
    return struct.pack(">qqqqiiiqiiq", *stat)


class FaultyServer:
    """Znodes in memory, with one fault or, if `fault` is empty, without one."""

    def __init__(self, fault: str, replier: Replier) -> None:
        self.fault = fault
        self.replier = replier
        self.zxid = 1
        self.nodes: dict[str, Znode] = {}
        self._held: bytes | None = None
        self._calls = 0
        self._silent = False

    def hit(self, name: str) -> bool:
        """Whether to apply a fault now: only if it is the selected one, and only rarely."""
        if self.fault != name:
            return False
        self._calls += 1
        return self._calls % EVERY == 0

    def create(self, correlation_id: int, path: str, data: bytes) -> bytes:
        """Create a znode. This is always correct, because the faults concern the load."""
        self.zxid += 1
        node = self.nodes[path] = Znode(data, self.zxid)
        return self.replier.created(correlation_id, self.zxid, path, node.stat)

    def close(self, correlation_id: int) -> bytes:
        """Close a session."""
        return self.replier.closed(correlation_id, self.zxid)

    def get(self, correlation_id: int, path: str) -> bytes:
        """Return data and Stat."""
        node = self.nodes[path]
        data, stat = node.data, node.stat
        if self.hit("data one byte short"):
            data = data[:-1]
        if self.hit("one byte of data changed"):
            data = data[:40] + bytes([data[40] ^ 1]) + data[41:]
        if self.hit("data of another znode"):
            others = (each.data for each in self.nodes.values() if each.data != data)
            data = next(other for other in others if len(other) == len(data))
        if self.fault == "data from before the set" and stat.version > 0:
            data = node.before
        if self.fault == "version decreases" and stat.version > 2 and self.hit(self.fault):
            stat = stat._replace(version=1)
        return self._spoiled(correlation_id, stat, data)

    def set(self, correlation_id: int, path: str, data: bytes) -> bytes:
        """Replace the data."""
        node = self.nodes[path]
        self.zxid += 1
        old = node.stat
        stat = old._replace(mzxid=self.zxid, version=old.version + 1, data_length=len(data))
        if not self.hit("set forgotten"):
            node.data, node.stat = data, stat
        if old.version > 0 and self.hit("mzxid of the previous set"):
            stat = stat._replace(mzxid=old.mzxid)
        if old.version > 0 and self.hit("version does not increase"):
            stat = stat._replace(version=old.version)
        return self._spoiled(correlation_id, stat, None)

    def _spoiled(self, correlation_id: int, stat: Stat, data: bytes | None) -> bytes:
        """Encode a reply, with the faults that any reply can have."""
        zxid = self.zxid
        if self.hit("wrong correlation id"):
            correlation_id += 1
        if self.hit("wrong data length in the Stat"):
            stat = stat._replace(data_length=7)
        if self.hit("czxid changed"):
            stat = stat._replace(czxid=stat.czxid + 1)
        if stat.version > 0 and self.hit("mzxid from the future"):
            stat = stat._replace(mzxid=zxid + 10)
        if self.hit("zxid decreases"):
            zxid -= 2000
        if self.hit("error code"):
            return self.replier.failed(correlation_id, zxid)
        if data is None:
            frame = self.replier.changed(correlation_id, zxid, stat)
        else:
            frame = self.replier.read(correlation_id, zxid, stat, data)
        return self._misframed(frame)

    def _misframed(self, frame: bytes) -> bytes:
        if self.hit("frame one byte too long"):
            frame = text(frame[4:] + b"x")
        if self.hit("frame one byte too short"):
            frame = text(frame[4:-1])
        if self.hit("header longer than the frame"):
            frame = frame[:4] + struct.pack(">I", len(frame)) + frame[8:]
        if self.hit("one field too many"):
            size = int.from_bytes(frame[4:8], "big") + 1
            header = bytes([frame[8] + 1]) + frame[9 : 7 + size] + b"\0"
            frame = text(struct.pack(">I", size) + header + frame[7 + size :])
        if self.hit("correlation id in fewer bytes"):
            size = int.from_bytes(frame[4:8], "big") - 2
            frame = text(struct.pack(">I", size) + frame[8:9] + b"\xcd" + frame[12:14] + frame[14:])
        if self.hit("an event without a watch"):
            event = zk.WatchEvent(3, 3, "/")
            frame = b"".join(encode_event(1, self.zxid, zk.WATCH_EVENT, event)) + frame
        if self.hit("one reply missing"):
            return b""
        if self.hit("no more replies"):
            self._silent = True
        if self._silent:
            return b""
        if self._held is not None:
            frame, self._held = frame + self._held, None
        elif self.hit("two replies swapped"):
            self._held, frame = frame, b""
        return frame


async def serve_native(
    server: FaultyServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Serve one native connection."""
    connection = ServerConnection()
    while received := await reader.read(65536):
        connection.get_buffer()[: len(received)] = received
        replies = []
        for frame in connection.buffer_updated(len(received)):
            header = read_request(frame)
            number = header.correlation_id
            api = zk.ZK_APIS[header.api_key]
            message = read_message(api, header, frame)
            match message:
                case zk.GetDataRequest():
                    reply = server.get(number, message.path)
                case zk.SetDataRequest():
                    reply = server.set(number, message.path, message.data or b"")
                case zk.CreateRequest():
                    reply = server.create(number, message.path, message.data or b"")
                case zk.ConnectRequest():
                    session_id = 0 if server.fault == "no session" else 7
                    granted = zk.ConnectResponse(30_000, session_id, bytes(16), False, 1)
                    reply = b"".join(zk.CONNECT.encode_response(number, server.zxid, granted, 0))
                case zk.Empty():
                    reply = server.close(number)
                case _:
                    answer = ApiVersionsResponse(
                        "zkserver", "1", api_ranges(zk.ZK_APIS), (Feature("f", 1),), 1 << 21
                    )
                    reply = b"".join(API_VERSIONS.encode_response(number, 0, answer, 0))
            replies.append(reply)
        writer.write(b"".join(replies))
        if server.hit("connection closed"):
            return
        await writer.drain()


async def serve_jute(
    server: FaultyServer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Serve one connection with ZooKeeper's protocol."""

    async def frame() -> bytes:
        return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))

    await frame()
    session_id = 0 if server.fault == "no session" else 7
    writer.write(text(struct.pack(">iiq", 0, 30_000, session_id) + text(bytes(16)) + b"\0"))
    while True:
        request = await frame()
        number, code = struct.unpack_from(">Ii", request)
        if code == -11:
            writer.write(server.close(number))
            await writer.drain()
            return
        (size,) = struct.unpack_from(">I", request, 8)
        path, rest = request[12 : 12 + size].decode(), request[12 + size :]
        data = rest[4 : 4 + int.from_bytes(rest[:4], "big")]
        match code:
            case 1:
                writer.write(server.create(number, path, data))
            case 4:
                writer.write(server.get(number, path))
            case _:
                writer.write(server.set(number, path, data))
        if server.hit("connection closed"):
            return
        await writer.drain()


async def verdict(fault: str, mix: dict[Kind, int], dialect: Dialect) -> str | None:
    """Return the generator's error message for a server with this fault, or None."""
    native = dialect.number == Native.number
    server = FaultyServer(fault, NativeReplier() if native else JuteReplier())

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await (serve_native if native else serve_jute)(server, reader, writer)
        except asyncio.IncompleteReadError, ConnectionError:
            pass  # the generator exits after it has detected a fault
        finally:
            writer.close()

    listener = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]
    try:
        await asyncio.to_thread(
            generator.run,
            port,
            dialect,
            mix,
            connections=3,
            outstanding=16,
            keys=20,
            seconds=0.2,
            warmup_s=0,
            patience_s=0.5,
        )
    except GeneratorError as error:
        return str(error)
    finally:
        listener.close()
    return None


async def check_all() -> int:
    """Test all faults with all protocols that can have them. Return the number of failures."""
    failures = 0
    for dialect in (Native(), Jute()):
        name = type(dialect).__name__.lower()
        for mix in ({Kind.GET: 1}, {Kind.SET: 1}, {Kind.GET: 3, Kind.SET: 1}):
            said = await verdict("", mix, dialect)
            failures += said is not None
            kinds = "+".join(kind.name.lower() for kind in mix)
            print(
                f"{'ok  ' if said is None else 'FAIL'} {name:6} right, {kinds}: {said or 'passed'}"
            )
        for fault in FAULTS:
            if dialect.number not in fault.dialects:
                continue
            said = await verdict(fault.name, fault.mix, dialect)
            noticed = said is not None and fault.noticed in said and "exit 1" in said
            failures += not noticed
            print(f"{'ok  ' if noticed else 'FAIL'} {name:6} {fault.name}: {said or 'PASSED'}")
    return failures


def main() -> int:
    """Run the self-test and return the exit status."""
    if programs.compiler() is None:
        print("FAIL: no C compiler found: install `cc`, or set $CC")
        return 1
    failures = asyncio.run(check_all())
    print(f"{failures} of the checks failed" if failures else "the generator detects every fault")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
