"""Prints transactions and snapshots, for `zkserver log dump` and `zkserver snapshot dump`.

This module owns the text format of transactions and trees. It changes nothing. A damaged log is
printed up to the damage, which then raises an error.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from duolog_protocol.errors import CorruptRecordError, DataDirectoryError
from duolog_protocol.types import Acl
from duolog_runtime.disk.files import Files

from ..storage.file_header import Identity, read_header
from ..storage.snapshot import SNAPSHOT_MAGIC, newest_valid, snapshot_name
from ..storage.txnlog import log_files, log_name
from ..tree.datatree import CONTAINER_TTL, Node
from ..tree.state import ReplicatedState
from ..wire.txns import Body, CloseReason, OperationBody, SetAclBody, Txn, TxnKind
from .inspection import LogScan
from .json_lines import encode_data, hex64
from .read_only import decode, load_named, require_identity

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_PERMS: Final = ((4, "c"), (8, "d"), (1, "r"), (2, "w"), (16, "a"))
_KINDS: Final[dict[int, str]] = {
    value: name.lower() for name, value in vars(TxnKind).items() if isinstance(value, int)
}


def log_paths(files: Files, path: str) -> list[str]:
    """Return the log files of a directory, oldest first, or `path` itself if it is a file."""
    try:
        names = files.list(path)
    except NotADirectoryError:
        return [path]
    found = [f"{path.rstrip('/')}/{log_name(base)}" for base in log_files(files, path)]
    if not found:
        raise DataDirectoryError(f"{path} has no log files, only {names[:3]}")
    return found


def read_txns(
    files: Files, paths: Iterable[str], first: int, last: int, note: Callable[[str], None]
) -> Iterator[Txn]:
    """Yield the transactions in log files from zxid `first` to `last`, both inclusive.

    `note` receives a message about a torn tail. Raises CorruptRecordError, StorageError.
    """
    for path in paths:
        scan = LogScan(files, path, None, live=True)
        try:
            if scan.base >= last:
                return
            for group in scan.groups():
                if group.last_zxid < first:
                    continue
                for record in group.records(path):
                    txn = decode(record)
                    if txn.zxid > last:
                        return
                    if txn.zxid >= first:
                        yield txn
        finally:
            scan.close()
        if scan.is_torn:
            note(f"{path}: skipped an incomplete, unacknowledged group at byte {scan.end}")


def txn_fields(txn: Txn, *, with_data: bool) -> dict[str, Any]:
    """Return a transaction as an object for JSON."""
    return {
        "zxid": hex64(txn.zxid),
        "time_ms": txn.wall_ms,
        "session": hex64(txn.session_id),
        "correlation_id": txn.correlation_id,
        **_body_fields(txn.body, with_data),
    }


def txn_text(txn: Txn, *, with_data: bool) -> str:
    """Format a transaction as a line of text."""
    return (
        f"{hex64(txn.zxid):<13} {_time_text(txn.wall_ms)}  session {hex64(txn.session_id):<13} "
        f"{_body_text(txn.body, with_data)}"
    )


def _body_fields(body: Body, with_data: bool) -> dict[str, Any]:
    fields: dict[str, Any] = {"kind": _KINDS[body[0]]}
    if body[0] == TxnKind.MULTI:
        _, operations = body
        fields["operations"] = [_body_fields(operation, with_data) for operation in operations]
    elif body[0] == TxnKind.CREATE_SESSION:
        _, fields["timeout_ms"] = body
    elif body[0] == TxnKind.CLOSE_SESSION:
        _, reason, paths = body
        fields["reason"] = "expired" if reason == CloseReason.EXPIRED else "closed"
        fields["paths"] = list(paths)
    elif body[0] == TxnKind.ERROR:
        _, fields["code"] = body
    elif body[0] == TxnKind.LEVEL:
        _, fields["level"] = body
    elif body[0] == TxnKind.MEMBERS:
        _, is_joint, text = body
        fields["joint"] = bool(is_joint)
        fields["members"] = text.decode(errors="replace").split("\n")
    elif body[0] == TxnKind.NEW_EPOCH:
        _, secret = body
        fields["draws_secret"] = bool(secret)  # never the secret itself
    else:
        fields.update(_node_fields(body, with_data))
    return fields


def _node_fields(body: OperationBody | SetAclBody, with_data: bool) -> dict[str, Any]:
    """Return the fields of a change to one znode."""
    if body[0] == TxnKind.DELETE:
        _, path = body
        return {"path": path}
    if body[0] == TxnKind.CHECK:
        _, path, version = body
        return {"path": path, "version": version}
    if body[0] == TxnKind.SET_DATA:
        _, path, data, version = body
        return {"path": path, "version": version, **_data_fields(data, with_data)}
    if body[0] == TxnKind.SET_ACL:
        _, path, acl, aversion = body
        return {"path": path, "acl": [list(entry) for entry in acl], "aversion": aversion}

    kind, path, data, acl, special, creates = body
    return {
        "path": path,
        "acl": [list(entry) for entry in acl],
        **({"ttl_ms": special} if kind == TxnKind.CREATE_TTL else {"ephemeral": bool(special)}),
        "creates": creates,
        **_data_fields(data, with_data),
    }


def _data_fields(data: bytes | None, with_data: bool) -> dict[str, Any]:
    size = {"data_length": None if data is None else len(data)}
    return {**size, **encode_data(data)} if with_data else size


def _body_text(body: Body, with_data: bool) -> str:
    fields = _body_fields(body, with_data)
    words = [str(fields.pop("kind"))]
    if "path" in fields:
        words.append(_quoted(str(fields.pop("path"))))
    if body[0] == TxnKind.MULTI:
        _, operations = body
        inner = "; ".join(_body_text(operation, with_data) for operation in operations)
        return f"{words[0]} [{inner}]"
    if "acl" in fields:
        fields["acl"] = acl_text(tuple(Acl(*entry) for entry in fields["acl"]))
    for name, value in fields.items():
        if value is False:
            continue
        words.append(name if value is True else f"{name}={_value_text(value)}")
    return " ".join(words)


def _value_text(value: object) -> str:
    if value is None:
        return "null"
    if isinstance(value, list):
        return "[" + " ".join(_quoted(str(each)) for each in value) + "]"
    return _quoted(value) if isinstance(value, str) else str(value)


def _quoted(text: str) -> str:
    """Return a printable text without spaces unchanged, any other in quotes with escapes."""
    plain = text.isprintable() and " " not in text and text != ""
    return text if plain else ascii(text)


def acl_text(acl: tuple[Acl, ...]) -> str:
    """Format an ACL list as in `zkCli`: `scheme:id:perms`, separated by commas."""
    return ",".join(
        f"{scheme}:{who}:" + "".join(letter for bit, letter in _PERMS if perms & bit)
        for perms, scheme, who in acl
    )


def _time_text(wall_ms: int) -> str:
    try:
        return (_EPOCH + timedelta(milliseconds=wall_ms)).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3]
    except OverflowError:
        return f"{wall_ms} ms"


def read_snapshot_state(files: Files, path: str, note: Callable[[str], None]) -> ReplicatedState:
    """Return the state of a snapshot file, or of the newest valid snapshot in a directory.

    Raises CorruptRecordError, DataDirectoryError, OSError.
    """
    try:
        files.list(path)
    except NotADirectoryError:
        directory, _, name = path.rpartition("/")
        file = files.open(path)
        try:
            identity, zxid, _ = read_header(file, SNAPSHOT_MAGIC, None)
        finally:
            file.close()
        if name != snapshot_name(zxid):
            text = f"its header has zxid {zxid:#x}, so its name must be {snapshot_name(zxid)}"
            raise CorruptRecordError(path, 0, text) from None
        return load_named(files, directory or ".", identity, zxid)
    identity = require_identity(files, path)
    return _newest(files, path, identity, note)


def _newest(
    files: Files, directory: str, identity: Identity, note: Callable[[str], None]
) -> ReplicatedState:
    found = newest_valid(files, directory, identity)
    for error in found.damaged:
        note(str(error))
    if not found.zxid:
        raise DataDirectoryError(f"{directory} has no valid snapshot")
    return load_named(files, directory, identity, found.zxid)


def tree_text(state: ReplicatedState) -> Iterator[str]:
    """Format a tree as lines of text, one per znode: parents first, siblings sorted by name."""
    yield (
        f"zxid {hex64(state.last_applied_zxid)}: {len(state.tree.nodes)} nodes, "
        f"{len(state.sessions)} sessions"
    )
    for session in state.sessions.values():
        yield (
            f"session {hex64(session.session_id)}: timeout {session.opened_timeout_ms} ms, "
            f"{len(session.ephemerals)} ephemerals"
        )
    for path in sorted(state.tree.nodes, key=lambda each: each.split("/") if each != "/" else []):
        yield node_text(state.tree.nodes[path])


def node_text(node: Node) -> str:
    """Format a znode with its Stat as a line of text."""
    stat = node.stat()
    size = "null" if node.data is None else f"{stat.data_length} B"
    words = [
        f"{_quoted(node.path):<40} {size:>8}  v{stat.version} c{stat.cversion} a{stat.aversion}",
        f"czxid={stat.czxid:#x} mzxid={stat.mzxid:#x} pzxid={stat.pzxid:#x}",
        f"ctime={_time_text(stat.ctime)} mtime={_time_text(stat.mtime)}",
        f"children={stat.num_children}",
    ]
    if node.ephemeral_owner:
        words.append(f"ephemeral_owner={hex64(node.ephemeral_owner)}")
    if node.ttl_ms:
        words.append("container" if node.ttl_ms == CONTAINER_TTL else f"ttl_ms={node.ttl_ms}")
    words.append(f"acl={acl_text(node.acl)}")
    return " ".join(words)
