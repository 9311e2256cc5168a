"""A server's disk whose threads the test runs by hand, and transfers of snapshots to it."""

import random
from collections.abc import Iterator
from typing import Any

from duolog_cluster.sim.disk import DiskFaults, SimDisk
from duolog_cluster.sim.disk_nodes import FileNode
from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import StorageError
from duolog_protocol.types import make_zxid
from duolog_runtime.disk.executor import InlineDisk
from zkserver.server.peer_disk import PeerDisk
from zkserver.storage.recovery import DataDirectory
from zkserver.storage.txnlog import LogOptions
from zkserver.zab.peer_events import (
    AppendRecords,
    InstallSnapshot,
    PeerEvent,
    ReceiveSnapshot,
    StoreChunk,
)

CHUNKS = [b"first chunk", b"second", b"the third one"]
CRC = crc32c(b"".join(CHUNKS))

LINK, OTHER = object(), object()


def zxid(counter: int) -> int:
    return make_zxid(1, counter)


def record(counter: int) -> bytes:
    return zxid(counter).to_bytes(8, "big") + b"." * 12


def append(first: int, last: int) -> AppendRecords:
    records = [record(counter) for counter in range(first, last + 1)]
    return AppendRecords(records, zxid(first), zxid(last))


class SteppedDisk:
    """A `PeerDisk` whose work the test runs step by step, and its callbacks."""

    def __init__(self, **options: int) -> None:
        self.faults = DiskFaults()
        self.files = SimDisk(random.Random(1), self.faults)
        self.data = DataDirectory(
            self.files, "/zk", 1, random.Random(1), ensemble_id=7, log_options=LogOptions(4_096, 64)
        )
        assert list(self.data.records()) == []
        self.executor = InlineDisk(immediate=False)
        self.told: list[tuple[Any, ...]] = []
        self.parts: list[tuple[object, int, int]] = []
        """(link, counter of the first record, counter of the last one) of each part."""
        self.gone: list[str] = []
        self.retries: list[int] = []
        self.failures: list[BaseException] = []
        self.disk = PeerDisk(self.data, self.executor, self, **options)
        self.asks: list[Any] = []
        """Requests that the peer makes at the next event."""

    def step(self, event: PeerEvent) -> None:
        self.told.append((type(event), *(getattr(event, name) for name in event.__slots__)))
        asks, self.asks = self.asks, []
        self.put(*asks)

    def history_read(self, link: Any, records: list[bytes]) -> None:
        counters = [int.from_bytes(each[4:8], "big") for each in records]
        self.parts.append((link, counters[0], counters[-1]))

    def history_unavailable(self, link: Any, reason: str, snapshot_zxid: int) -> None:
        self.gone.append(reason)

    def retry_disk(self, delay_ms: int, reason: str) -> None:
        self.retries.append(delay_ms)

    def halt_for_disk(self, error: BaseException) -> None:
        self.failures.append(error)

    def put(self, *effects: Any) -> None:
        for effect in effects:
            self.disk.put(effect)

    def do(self, *effects: Any) -> list[tuple[Any, ...]]:
        """Do this work and return the resulting events."""
        self.told.clear()
        self.put(*effects)
        self.executor.run_pending()
        return list(self.told)

    def open_files(self) -> int:
        nodes = [self.files._find(path) for path in self.files.contents()]
        return sum(node.handles for node in nodes if isinstance(node, FileNode))

    def records(self) -> list[bytes]:
        return list(self.data.log.read_from(0))


class Ends(SteppedDisk):
    """A `PeerDisk` that can send snapshots, and builds a state from received ones."""

    built: list[bytes] | None = None
    is_refused = False

    def start(self) -> None:
        self.messages: list[Any] = []
        self.disk = PeerDisk(self.data, self.executor, self, builder=self)

    def snapshot_read(self, link: Any, message: Any) -> None:
        self.messages.append(message)

    def on_truncated(self, zxid: int) -> None:
        raise AssertionError("unexpected truncation")

    def on_received(self, zxid: int, chunks: Iterator[bytes]) -> None:
        self.built = list(chunks)
        if self.is_refused:
            raise StorageError("it makes no sense")

    def reopened(self) -> DataDirectory:
        """Recover the directory after a power loss."""
        self.files.crash()
        data = DataDirectory(
            self.files, "/zk", 1, random.Random(2), log_options=LogOptions(4_096, 64)
        )
        self.snapshot = list(data.snapshot_chunks())
        self.behind = list(data.records(may_be_half=True))
        return data

    def names(self) -> set[str]:
        found = self.files.list("/zk")
        return {each for each in found if each.startswith(("log.", "snapshot.", "received."))}


def learner() -> Ends:
    """Return a learner with the records 0 to 2."""
    world = Ends()
    world.start()
    world.data.epochs.accept(1)
    world.do(append(0, 2))
    return world


def receive(count: int = 3, crc: int = CRC) -> list[Any]:
    work: list[Any] = [ReceiveSnapshot(zxid(5)), *map(StoreChunk, CHUNKS)]
    return [*work, InstallSnapshot(zxid(5), count, crc)]
