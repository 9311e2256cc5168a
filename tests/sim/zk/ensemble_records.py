"""The records of the simulated ensemble. Each names its proposer, so that contents can be compared.

record = zxid (8 bytes, big-endian) "s" server " e" epoch " n" number

The number counts all proposals of a history, so that all records differ.
"""

from bisect import bisect_left
from collections.abc import Sequence

from duolog_protocol.types import counter_of, epoch_of, make_zxid
from zkserver.wire.txns import zxid_of


def make_record(zxid: int, server_id: int, epoch: int, number: int) -> bytes:
    """Return a record that `server_id` proposes as the leader of `epoch`."""
    return zxid.to_bytes(8, "big") + b"s%d e%d n%d" % (server_id, epoch, number)


def number_of(record: bytes) -> int:
    """Return the number of a record among all proposals."""
    return int(record.rpartition(b"n")[2])


def last_zxid_of(records: Sequence[bytes]) -> int:
    """Return the last zxid of a log; 0 if it is empty."""
    return zxid_of(records[-1]) if records else 0


def before_epoch(records: list[bytes], epoch: int) -> list[bytes]:
    """Return the records of earlier epochs.

    A leader can be established after the leader of a later epoch, if the last acknowledgement of
    NEWLEADER arrives late. It cannot commit anything, and does not know the records of the later
    epoch, so only those of earlier epochs are required of it.
    """
    return records[: count_up_to(records, make_zxid(epoch, 0) - 1)]


def count_up_to(records: Sequence[bytes], zxid: int) -> int:
    """Return the number of records with a zxid of at most `zxid`."""
    return bisect_left(records, (zxid + 1).to_bytes(8, "big"))


def follows(zxid: int, previous_zxid: int) -> bool:
    """Whether `zxid` is a valid successor of `previous_zxid` in a log."""
    if epoch_of(zxid) == epoch_of(previous_zxid):
        return zxid == previous_zxid + 1
    return zxid > previous_zxid and counter_of(zxid) == 0


def tell(records: Sequence[bytes]) -> str:
    """Format the ends of a log for messages."""
    if not records:
        return "[]"
    ends = f"{zxid_of(records[0]):#x}..{zxid_of(records[-1]):#x}"
    return f"[{len(records)} records {ends} {records[-1][8:].decode()!r}]"
