"""The files of the simulated disk: their content, their unsynced writes, the effect of a crash.

This module decides what a crash does to the content of a file, and to the creation, removal or
renaming of a file. It works on plain values: paths, open files and the settings for injected faults
belong to the module `disk`.

A simulated file has three parts: the content that readers see, the durable content, and the
*pending* operations. These are the operations that are not yet synced; applied to the durable
content, they give the content that readers see. No content is copied until a crash happens.

A crash has the results that the file interface in `runtime/duolog_runtime/disk/files.py` allows. It
keeps, drops or *tears* each pending operation, independently of the others. A torn write reaches
the disk only in part, and the rest of its range holds the old content, zeros or garbage. Bytes
outside that range never change; SQLite calls this "powersafe overwrite".
"""

import random
from typing import Final, NamedTuple

WRITE: Final = 0
RESIZE: Final = 1
EXTEND: Final = 2

SECTOR_BYTES: Final = 512
PAGE_BYTES: Final = 4096

Op = tuple[int, int, bytes]
"""(WRITE, position, data), (RESIZE, size, b"") or (EXTEND, minimum size, b"")."""


class Image:
    """Content and size of a file. Trailing zeros beyond the last written byte are not stored."""

    __slots__ = ("data", "size_bytes")

    def __init__(self, data: bytearray, size_bytes: int) -> None:
        self.data = data
        self.size_bytes = size_bytes

    def copy(self) -> Image:
        return Image(self.data[:], self.size_bytes)

    def read(self, size_bytes: int, position: int) -> bytes:
        end = min(position + size_bytes, self.size_bytes)
        if position >= end:
            return b""
        with memoryview(self.data) as view:
            found = bytes(view[position:end])
        return found if len(found) == end - position else found.ljust(end - position, b"\0")

    def apply(self, op: Op) -> None:
        kind, position, payload = op
        data = self.data
        if kind == WRITE:
            if not payload:
                return
            have = len(data)
            if position > have:
                data.extend(bytes(position - have))
            end = position + len(payload)
            data[position:end] = payload
            self.size_bytes = max(self.size_bytes, end)
        elif kind == RESIZE:
            del data[position:]
            self.size_bytes = position
        else:
            self.size_bytes = max(self.size_bytes, position)


class FileNode:
    """A file, independent of its name."""

    __slots__ = ("durable", "handles", "image", "linked", "pending", "sync_failed")

    def __init__(self) -> None:
        self.image = Image(bytearray(), 0)
        self.durable = Image(bytearray(), 0)
        """The durable content. Applying `pending` to it gives `image`, unless a sync has failed."""
        self.pending: list[Op] = []
        self.handles = 0
        self.linked = True
        """Whether the file has a name in a directory."""
        self.sync_failed = False
        """A sync has failed, and its dirty pages were dropped: a later sync guarantees nothing."""

    def settle(self) -> None:
        """Make all pending operations durable."""
        for op in self.pending:
            self.durable.apply(op)
        self.pending.clear()

    def revert(self) -> None:
        """Reset the visible content to the durable one."""
        assert not self.pending, len(self.pending)
        self.image = self.durable.copy()
        self.sync_failed = False
        self.handles = 0


class DirectoryNode:
    """The entries of a directory: `entries` as readers see them, `durable` as on the disk."""

    __slots__ = ("durable", "entries")

    def __init__(self) -> None:
        self.entries: dict[str, Node] = {}
        self.durable: dict[str, Node] = {}


Node = FileNode | DirectoryNode
Place = tuple[DirectoryNode, str]


class NameOp:
    """A pending creation, removal or rename."""

    __slots__ = ("node", "source", "target")

    def __init__(self, node: Node, source: Place | None, target: Place | None) -> None:
        self.node = node
        self.source = source
        """The name that disappears; None for a creation."""
        self.target = target
        """The name that appears; None for a removal."""

    @property
    def places(self) -> list[Place]:
        return [place for place in (self.source, self.target) if place is not None]

    def apply(self) -> None:
        """Make the operation durable. A rename is atomic: exactly one of the two names exists."""
        if self.source is not None:
            directory, name = self.source
            if directory.durable.get(name) is self.node:
                del directory.durable[name]
        if self.target is not None:
            directory, name = self.target
            directory.durable[name] = self.node


class Touched:
    """The names and directories that a sequence of name operations has touched.

    Operations on one name keep their order, and the removal of a directory stays behind every
    operation inside it. Otherwise a crash could lose a file that was never removed.
    """

    def __init__(self) -> None:
        self._places: set[Place] = set()
        self._directories: set[DirectoryNode] = set()

    def add(self, op: NameOp) -> None:
        for place in op.places:
            self._places.add(place)
            self._directories.add(place[0])

    def hold(self, op: NameOp) -> bool:
        """Whether the later operation `op` depends on one of the added ones."""
        if op.target is None and op.node in self._directories:
            return True
        return any(place in self._places for place in op.places)


def needed_with(pending: list[NameOp], directory: DirectoryNode) -> list[NameOp]:
    """Return the pending operations that a sync of `directory` makes durable, in order."""
    directories: set[DirectoryNode] = {directory}
    places: set[Place] = set()
    needed: list[NameOp] = []
    for op in reversed(pending):
        if any(place in places or place[0] in directories for place in op.places):
            needed.append(op)
            places.update(op.places)
            if op.target is None and isinstance(op.node, DirectoryNode):
                directories.add(op.node)
    needed.reverse()
    return needed


class CrashPlan(NamedTuple):
    """How one crash treats pending operations."""

    drop_rate: float
    tear_rate: float
    zeros_rate: float
    garbage_rate: float
    in_order: bool
    """Each file keeps a prefix of its operations, and the next one may be torn."""


class Survivors:
    """Number of operations that a crash kept, dropped and tore."""

    __slots__ = ("dropped", "kept", "torn")

    def __init__(self) -> None:
        self.kept = 0
        self.dropped = 0
        self.torn = 0


def survive(node: FileNode, plan: CrashPlan, rng: random.Random, counts: Survivors) -> None:
    """Make a part of the pending operations durable and forget the others."""
    durable = node.durable
    cut = rng.randint(0, len(node.pending)) if plan.in_order else -1
    for number, op in enumerate(node.pending):
        if plan.in_order:
            kept = number < cut
            torn = number == cut and rng.random() < plan.tear_rate
        else:
            chance = rng.random()
            torn = chance < plan.tear_rate
            kept = chance >= plan.tear_rate + (1 - plan.tear_rate) * plan.drop_rate
        if torn and op[0] == WRITE and len(op[2]) > 1:
            counts.torn += 1
            for piece in tear(op, plan, rng):
                durable.apply(piece)
        elif kept:
            counts.kept += 1
            durable.apply(op)
        else:
            counts.dropped += 1
    node.pending.clear()


def tear(op: Op, plan: CrashPlan, rng: random.Random) -> list[Op]:
    """Return the pieces of a torn write that reach the disk, including what fills the gap."""
    _, position, data = op
    cut = _cut(position, len(data), rng)
    first, second = (WRITE, position, data[:cut]), (WRITE, position + cut, data[cut:])
    if rng.random() < 0.25:  # the end was written, the beginning was not
        first, second = second, first
    filler = rng.random()
    if filler < plan.zeros_rate:
        return [first, (WRITE, second[1], bytes(len(second[2])))]
    if filler < plan.zeros_rate + plan.garbage_rate:
        return [first, (WRITE, second[1], rng.randbytes(len(second[2])))]
    if len(first[2]) > PAGE_BYTES and rng.random() < 0.3:  # more than one piece is missing
        return tear(first, plan, rng)
    return [first]


def _cut(position: int, size_bytes: int, rng: random.Random) -> int:
    """Return a position to cut a write at: a sector or page boundary inside it, or any byte."""
    unit = rng.choice((1, SECTOR_BYTES, PAGE_BYTES))
    first = unit - position % unit
    if unit > 1 and first < size_bytes:
        return first + unit * rng.randrange((size_bytes - 1 - first) // unit + 1)
    return rng.randrange(1, size_bytes)
