"""Read the order of transactions from the log files of a stopped server.

The format of Apache ZooKeeper is that of `FileTxnLog`: a header of 16 bytes, then for each
transaction a checksum (i64), a length (i32), `TxnHeader{clientId i64, cxid i32, zxid i64, time i64,
type i32}`, a body, and the byte 0x42. Zeros follow the last transaction. zkserver's own recovery
code reads its log.
"""

import random
import struct
from pathlib import Path
from typing import Final

from duolog_runtime.disk.files import RealFiles
from tests.checkers.zk_records import Logged
from tests.sim.zk.zk_history_world import logged
from zkserver.storage.recovery import DataDirectory

_FILE_HEADER_BYTES: Final = 16
_RECORD: Final = struct.Struct(">qi")
_TXN: Final = struct.Struct(">qiqqi")
_MULTI: Final = 14
_FIRST_OF_MULTI: Final = _TXN.size + 4
_ERROR: Final = struct.pack(">i", -1)
_KINDS: Final = {-1: "error", -10: "open", -11: "close"}


def apache_log(directory: Path) -> list[Logged]:
    """Return all transactions in the log files of Apache ZooKeeper in a directory."""
    entries = []
    for path in sorted(directory.glob("log.*"), key=lambda each: int(each.suffix[1:], 16)):
        data = path.read_bytes()
        at = _FILE_HEADER_BYTES
        while at + _RECORD.size <= len(data):
            _, size = _RECORD.unpack_from(data, at)
            at += _RECORD.size
            if size == 0:
                break
            session, xid, zxid, _, kind = _TXN.unpack_from(data, at)
            if kind == _MULTI and data[at + _FIRST_OF_MULTI : at + _FIRST_OF_MULTI + 4] == _ERROR:
                kind = -1  # a failed multi, which contains only errors
            entries.append(Logged(zxid, session, xid, _KINDS.get(kind, "write")))
            at += size
            assert data[at : at + 1] == b"B", f"{path}: no end of a record at {at}"
            at += 1
    return entries


def zkserver_log(directory: Path, server_id: int = 1) -> tuple[list[Logged], bool]:
    """Return the transactions of zkserver's log, and whether the log is complete.

    It is incomplete if a part was purged or replaced by a leader's snapshot. The server must not
    run.
    """
    data = DataDirectory(RealFiles(), str(directory), server_id, random.Random(1))
    try:
        for _ in data.snapshot_chunks():
            pass
        after = [logged(record) for record in data.records(may_be_half=True)]
        before = [logged(record) for record in data.records_before_snapshot()]
        return before + after, data.log.first_zxid_before == 0
    finally:
        data.close()


def has_gap(log: list[Logged]) -> bool:
    """Whether a transaction is missing before the last one. The zxids of an epoch are consecutive.

    The log of Apache ZooKeeper lacks the transactions that a snapshot of the leader contained.
    """
    last = 0
    for entry in log:
        is_new_epoch = entry.zxid >> 32 > last >> 32
        if entry.zxid != last + 1 and not (is_new_epoch and entry.zxid & 0xFFFFFFFF <= 1):
            return True
        last = entry.zxid
    return False
