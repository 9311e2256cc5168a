"""Builds the replicated state from the bytes of a snapshot.

A snapshot loads completely or not at all. Every item must be present, in the order that the module
`snapshot` defines, and consistent with the others. Nodes are decoded inline, without a reader
object, because they take most of the start-up time of a large tree.
"""

import struct
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from duolog_protocol.errors import DecodeError, StorageError
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl
from duolog_protocol.zk.paths import path_problem

from ..wire.txns import ESCAPE, MAX_TTL_MS, MAX_TXN_BYTES, RecordReader
from .datatree import CONTAINER_TTL, SYSTEM_PATHS, DataTree, Node
from .quota import Quotas
from .session_tracker import Session
from .snapshot import (
    END,
    END_TAG,
    FORMAT_VERSIONS,
    HEAD,
    HEAD_TAG,
    LENGTH,
    NODE,
    NODE_TAG,
    SESSION,
    SESSION_TAG,
)
from .state import ReplicatedState

MAX_ITEM_BYTES: Final = MAX_TXN_BYTES + 64 * 1024
"""Maximum size of an item: a node has at most the data and the path of a Txn."""

Item = tuple[bytes, int, int]
"""(buffer, start, end) of one item, without its length prefix."""


def load_snapshot(chunks: Iterable[bytes]) -> ReplicatedState:
    """Return the state in a snapshot. Raises StorageError if it is incomplete or inconsistent."""
    try:
        return _load(_items_of(chunks))
    except (DecodeError, AssertionError, KeyError) as error:
        raise StorageError(f"snapshot is damaged: {error}") from error


def _items_of(chunks: Iterable[bytes]) -> Iterator[Item]:
    rest: list[bytes] = []
    """The beginning of an incomplete item, in parts: a long one extends over many chunks."""
    missing = 0
    unpack, prefix = LENGTH.unpack_from, LENGTH.size
    for chunk in chunks:
        buffer = chunk
        if rest:
            rest.append(chunk)
            missing -= len(chunk)
            if missing > 0:
                continue
            buffer = b"".join(rest)
            rest.clear()
        position, end = 0, len(buffer)
        missing = 1
        while end - position >= prefix:
            (size,) = unpack(buffer, position)
            if size > MAX_ITEM_BYTES:
                raise DecodeError(f"an entry of {size} bytes exceeds the limit of {MAX_ITEM_BYTES}")
            start = position + prefix
            if start + size > end:
                missing = start + size - end
                break
            position = start + size
            yield buffer, start, position
        if position < end:
            rest.append(buffer[position:])
    if rest:
        found = sum(map(len, rest))
        raise DecodeError(f"the last entry is incomplete: only {found} bytes are present")


def _open(
    items: Iterator[Item], layout: struct.Struct, tag: int
) -> tuple[RecordReader, tuple[Any, ...]]:
    """Read the next item, which must have this tag, and its fixed-size fields."""
    item = next(items, None)
    if item is None:
        raise DecodeError("the snapshot ends before its last entry")
    reader = RecordReader(*item)
    found, *fields = reader.fields(layout)
    if found != tag:
        raise DecodeError(f"an entry has tag {found:#x}, expected {tag:#x}")
    return reader, tuple(fields)


def _load(items: Iterator[Item]) -> ReplicatedState:
    reader, fields = _open(items, HEAD, HEAD_TAG)
    version, zxid, session_count, node_count, secret_size = fields
    if version not in FORMAT_VERSIONS:
        raise DecodeError(
            f"format version {version} is not supported; expected one of {FORMAT_VERSIONS}"
        )
    if zxid >> 63:
        raise DecodeError(f"zxid {zxid:#x} is out of range")
    state = ReplicatedState()
    state.tree = DataTree()
    state.last_applied_zxid = zxid
    state.secret = reader.take(secret_size)
    if version > 1:
        state.level = reader.take(1)[0]
    reader.done()
    for _ in range(session_count):
        reader, (session_id, timeout_ms) = _open(items, SESSION, SESSION_TAG)
        reader.done()
        if session_id == 0 or session_id in state.sessions or timeout_ms <= 0:
            raise DecodeError(f"session {session_id:#x} with timeout {timeout_ms} is invalid")
        state.sessions[session_id] = Session(session_id, timeout_ms)
    _load_nodes(state, items, node_count)
    reader, (count,) = _open(items, END, END_TAG)
    reader.done()
    if count != node_count:
        raise DecodeError(
            f"the end marker reports {count} nodes, but the header reports {node_count}"
        )
    if next(items, None) is not None:
        raise DecodeError("unexpected data after the end marker")
    for path in SYSTEM_PATHS:
        if path not in state.tree.nodes:
            raise DecodeError(f"the built-in znode {path} is missing")
    state.quotas = Quotas(state.tree)
    return state


_NODE_BYTES: Final = NODE.size


def _load_nodes(state: ReplicatedState, items: Iterator[Item], count: int) -> None:
    """Insert the next `count` nodes; each parent precedes its children."""
    tree, last = state.tree, state.last_applied_zxid
    find = tree.nodes.get
    insert, unpack = tree.insert, NODE.unpack_from
    loaded = 0
    for buffer, start, end in islice(items, min(count, sys.maxsize)):
        loaded += 1
        position = start + _NODE_BYTES
        if position >= end:
            raise DecodeError(f"a znode entry of {end - start} bytes is too short")
        # fmt: off
        (tag, czxid, mzxid, pzxid, ctime, mtime,
         version, creates, aversion, owner, ttl_ms, size, path_size) = unpack(buffer, start)
        # fmt: on
        if tag != NODE_TAG:
            raise DecodeError(f"an entry has tag {tag:#x}, expected {NODE_TAG:#x}")
        acl: tuple[Acl, ...]
        if buffer[position] == 0:
            acl = OPEN_ACL_UNSAFE
            position += 1
        else:
            reader = RecordReader(buffer, position, end)
            acl = reader.acl()
            position = reader.position
        if path_size == ESCAPE:
            (path_size,) = RecordReader(buffer, position, end).fields(LENGTH)
            position += LENGTH.size
        data_start = position + path_size
        if data_start + (size if size > 0 else 0) != end or size < -1:
            text = (
                f"a path of {path_size} bytes and {size} bytes of data do not match the size of "
                "their entry"
            )
            raise DecodeError(text)
        try:
            path = buffer[position:data_start].decode()
        except UnicodeDecodeError as error:
            raise DecodeError(f"a path is not UTF-8: {error}") from error
        parent = None
        if path != "/":
            at = path.rfind("/")
            parent = find(path[:at] if at else "/") if at >= 0 else None
            # The parent's path is legal, so only the last name needs a check, and only if it is
            # unusual. The root is the only path that ends with a slash: "//x" is not its child.
            if parent is None or at == 1 or path[at + 1 :] in _NO_NAMES or not _is_plain(path):
                _require_legal(path)
            if parent is None or parent.ephemeral_owner:
                raise DecodeError(f"{path!r}: its parent is missing or ephemeral")
        if path in tree.nodes:
            raise DecodeError(f"{path!r} occurs twice")
        if czxid > last or mzxid > last or pzxid > last or version == -1:
            raise DecodeError(f"{path!r} has an invalid Stat")
        if ttl_ms and (owner or not CONTAINER_TTL <= ttl_ms <= MAX_TTL_MS):
            raise DecodeError(f"{path!r} has an invalid time to live of {ttl_ms} ms")
        data = None if size < 0 else buffer[data_start:end]
        node = Node(path, data, acl, owner, czxid, ctime, ttl_ms)
        # Assign only numbers that differ, so that equal ones share one object and save memory.
        if mzxid != czxid:
            node.mzxid = mzxid
        if pzxid != czxid:
            node.pzxid = pzxid
        if mtime != ctime:
            node.mtime = mtime
        if version:
            node.version = version
        if creates:
            node.creates = creates
        if aversion:
            node.aversion = aversion
        if owner:
            _give_to_session(state, node)
        insert(node, parent)
    if loaded < count:
        raise DecodeError("the snapshot ends before its last node")


_NO_NAMES: Final = frozenset({"", ".", ".."})


def _is_plain(path: str) -> bool:
    """Return whether `path` has only characters that are always legal."""
    return path.isascii() and path.isprintable()


def _require_legal(path: str) -> None:
    problem = path_problem(path)
    if problem is not None:
        raise DecodeError(f"{path!r}: {problem}")


def _give_to_session(state: ReplicatedState, node: Node) -> None:
    """Register an ephemeral node with the session that owns it."""
    path, owner = node.path, node.ephemeral_owner
    session = state.sessions.get(owner)
    if session is None:
        raise DecodeError(f"{path!r}: its owner, session {owner:#x}, is missing")
    state.give(session, path)
