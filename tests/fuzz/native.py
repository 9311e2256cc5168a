"""Send seeded malformed native requests to both daemons, and check their answers and their memory.

python -m tests.fuzz.native --requests 60                  up to each daemon's maximum frame size
python -m tests.fuzz.native --requests 12 --max-mb 2       the short form

Each request must get an error, and may grow its daemon by 5 times its size plus 20 MB. Linux only.
"""

import argparse
import random
import resource
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import msgpack

from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.native import decoding
from duolog_protocol.native.decoding import LongListReader, Reader
from duolog_protocol.native.framing import PREFIX
from duolog_protocol.zk import zk_messages as zk
from tests.harness.native import NativeClient
from tests.harness.processes import Daemon, kbroker, zkserver

SHAPES: Final = ("nested", "many", "wide", "text", "deep", "noise")
_CAP_BYTES: Final = 2 << 30
_MAX_VALUES_COUNT: Final = 3_000_000
"""Limits the duration of a request with valid elements."""


def _value(reader: Reader, *, is_wide: bool = False) -> Any:
    """Return a valid value without attachments that takes much memory for its size."""
    match reader:
        case decoding.StructureReader():
            return [_value(each, is_wide=is_wide) for each in reader.readers]
        case decoding.ArrayReader(max_count=count) | LongListReader(inline_count=count):
            return [_value(reader.of, is_wide=is_wide)] * (count if is_wide else 0)
        case decoding.IntegerReader():
            return max(reader.minimum, -30)
        case decoding.StringReader():  # one such character makes all take four bytes
            return "😀" + "x" * (min(reader.max_item_bytes, 1000) - 4) if is_wide else "ab"
    return {"boolean": False, "binary": b""}.get(reader.kind.partition("(")[0], 0)


def _array(element: bytes, count: int) -> bytes:
    return b"\xdd" + count.to_bytes(4) + element * count


def _list(shape: str, reader: LongListReader, size: int, rng: random.Random) -> bytes:
    if shape == "nested":
        element, width = rng.choice([b"\x80", b"\x91\xe2"]), max(reader.of.max_array_count, 2)
        while (count := min(width, (size - 10) // len(element))) > 1:
            element = _array(element, count)
        return _array(element, 1)
    if shape == "text":
        text = "😀".encode() + b"x" * (size - 20) + rng.choice([b"", b"\xff"])
        return _array(b"\xdb" + len(text).to_bytes(4) + text, 1)
    if shape == "deep":
        return _array(rng.choice([b"\x91", b"\xdc\4\0"]) * 1010 + bytes(size - 4000), 1)
    if shape == "noise":
        return b"\x9f" + rng.randbytes(size - 1)
    element = msgpack.packb(_value(reader.of, is_wide=shape == "wide"))
    values_count = len(element) - element.count(b"x")
    count = min(reader.max_count, (size - 5) // len(element), _MAX_VALUES_COUNT // values_count)
    return _array(element, count)


def lists_of(apis: dict[int, AnyApi]) -> list[tuple[AnyApi, int]]:
    """Return the requests that have a list, each with the position of that field."""
    fields = [(api, at, x) for api in apis.values() for at, x in enumerate(api.request.fields)]
    return [(api, at) for api, at, each in fields if isinstance(each.check, LongListReader)]


def malformed(api: AnyApi, at: int, shape: str, size: int, rng: random.Random) -> bytes:
    """Return a frame of at most `size` bytes. At the latest, its last byte is a mistake."""
    values, attachments = [], []
    for position, field in enumerate(api.request.fields):
        reader = decoding.reader_of(field.check)
        if isinstance(reader, LongListReader):
            room = min(size - 1000, reader.max_bytes)
            attachments.append(_list(shape, reader, room, rng) if position == at else b"\x90")
            values.append(len(attachments[-1]))
        else:
            values.append(_value(reader))
    header = msgpack.packb([api.key, api.max_version, 7, *values])
    body = b"".join([header, *attachments, b"\0"])
    if shape == "noise":  # a list is shorter than the largest frame
        body = body.ljust(size - 8)
    return PREFIX.pack(4 + len(body), len(header)) + body


def _check(daemon: Daemon, seed: int, max_bytes: int) -> str:
    rng, shape = random.Random(seed), SHAPES[seed % len(SHAPES)]
    resource.prlimit(daemon.pid, resource.RLIMIT_DATA, (_CAP_BYTES, _CAP_BYTES))
    with NativeClient(daemon.port) as client:
        apis, expected = (zk.ZK_APIS, -5) if client.service == "zkserver" else (ALL_APIS, 42)
        limit = client.call(API_VERSIONS, ApiVersionsRequest("fuzz", "1")).max_frame_bytes
        if apis is zk.ZK_APIS:
            client.call(zk.CONNECT, zk.ConnectRequest(0, 30_000, 0, bytes(16), False))
        api, at = rng.choice(lists_of(apis))
        frame = malformed(api, at, shape, min(limit, max_bytes) // rng.choice([1, 1, 4, 20]), rng)
        Path(f"/proc/{daemon.pid}/clear_refs").write_text("5")  # resets the peak
        before_mb = daemon.rss_mb()
        client.socket.sendall(frame)
        with client.socket.makefile("rb") as stream:
            answer = msgpack.unpackb(stream.read(PREFIX.unpack(stream.read(8))[1]))
        growth_mb, size_mb = daemon.rss_mb("VmHWM") - before_mb, len(frame) / 1e6
    line = f"{client.service} {seed} {api.name} {shape}: {size_mb:.1f} MB took {growth_mb:.1f} MB"
    assert answer[:2] == [7, expected] and growth_mb <= 5 * size_mb + 20, (line, answer)
    return line


def fuzz(folder: Path, seeds: range, max_bytes: int) -> Iterator[str]:
    """Yield a line for each request. Raises AssertionError."""
    with zkserver(folder / "zk") as server, kbroker(folder / "kb", server.port) as broker:
        for seed in seeds:
            yield _check(server, seed, max_bytes)
            yield _check(broker, seed, max_bytes)


def main() -> None:
    """Print a line for each request."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=60, help="number for each daemon")
    parser.add_argument("--seed", type=int, default=0, help="seed of the first request")
    parser.add_argument("--max-mb", type=int, default=100, help="maximum size of a request")
    given = parser.parse_args()
    seeds = range(given.seed, given.seed + given.requests)
    with tempfile.TemporaryDirectory() as folder:
        for line in fuzz(Path(folder), seeds, given.max_mb << 20):
            print(line, flush=True)


if __name__ == "__main__":
    main()
