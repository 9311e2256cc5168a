"""Assigns zxids to new transactions, and keeps those that are logged and not yet applied.

Each zxid is the previous zxid plus one, or the first zxid (counter 0) of the next epoch. Sending
the transactions to followers, as proposals, is the job of `zab/broadcast.py`.
"""

from collections import deque
from typing import Final

from duolog_protocol.types import ZXID_COUNTER_LAST, ZXID_EPOCH_LAST, epoch_of, make_zxid
from duolog_protocol.zk.zk_messages import SET_DATA, SyncRequest

from ..wire.txns import Body, SetDataBody, TxnKind, encode_set, encode_txn
from .config import CoreConfig
from .connection import Connection
from .events import Append
from .pending import Pending, PendingFields, ReplyContext

_U32_LAST: Final = (1 << 32) - 1
_RESERVED_ZXIDS: Final = 1 << 20
_SET_DATA_KEY: Final = SET_DATA.key


class TxnQueue:
    """The outstanding Txns of one server."""

    def __init__(self, config: CoreConfig) -> None:
        self._counter_last = config.zxid_counter_last
        self.last_logged_zxid = 0
        self.wall_ms = 0
        """Time stamp for new Txns."""
        self.pending: deque[PendingFields] = deque()
        """Outstanding Txns and syncs in zxid order. The leftmost is applied next."""
        self.count = 0
        """Number of Txns in `pending`, without syncs."""
        self.bytes_count = 0
        """Size of their records."""
        self.is_out_of_epochs = False
        """Whether the last zxid counter of the last epoch is used: the server must stop."""
        self.rolls_epochs = True
        """Whether a full counter begins the next epoch. If not, the leader of an ensemble steps
        down."""
        self.is_epoch_exhausted = False
        """Whether the leader's epoch has only reserved zxids left."""
        self.new_records: list[bytes] = []
        """Records logged since the last `take_append`."""
        self._first_zxid = 0
        """Zxid of the first of `new_records`."""

    def begin_term(self, last_logged_zxid: int) -> None:
        """Start a term with nothing outstanding. The next zxid follows `last_logged_zxid`."""
        self.pending.clear()
        self.new_records = []
        self.count = self.bytes_count = 0
        self.last_logged_zxid = last_logged_zxid
        self.rolls_epochs = self.is_epoch_exhausted = False
        # The reserved zxids are for requests that were accepted before the leader steps down.
        self._counter_last = min(self._counter_last, ZXID_COUNTER_LAST - _RESERVED_ZXIDS)

    def next_zxid(self) -> int:
        """Return the zxid of the next Txn. Begins a new epoch if the counter of this one is
        full."""
        last = self.last_logged_zxid
        if last & ZXID_COUNTER_LAST >= self._counter_last:
            if not self.rolls_epochs:
                self.is_epoch_exhausted = True
                assert last & ZXID_COUNTER_LAST < ZXID_COUNTER_LAST, f"{last:#x} has no successor"
                return last + 1
            epoch = epoch_of(last) + 1
            if epoch > ZXID_EPOCH_LAST:
                self.is_out_of_epochs = True
            self.add(make_zxid(epoch, 0), 0, (TxnKind.NEW_EPOCH, b""))
            last = self.last_logged_zxid
        return last + 1

    def add(
        self,
        zxid: int,
        session_id: int,
        body: Body,
        connection: Connection | None = None,
        correlation_id: int = 0,
        api_key: int = 0,
        context: ReplyContext = None,
    ) -> None:
        """Log a Txn. The other arguments are described in `Pending`; `add_set` is a shortcut."""
        assert zxid > self.last_logged_zxid, (zxid, self.last_logged_zxid)
        wall_ms = self.wall_ms
        record = encode_txn(zxid, session_id, correlation_id & _U32_LAST, wall_ms, body)
        size = len(record)
        if not self.new_records:
            self._first_zxid = zxid
        self.new_records.append(record)
        self.last_logged_zxid = zxid
        self.count += 1
        self.bytes_count += size
        self.pending.append(
            (zxid, session_id, wall_ms, body, connection, correlation_id, api_key, context, size)
        )

    def add_set(
        self, session_id: int, body: SetDataBody, connection: Connection | None, correlation_id: int
    ) -> None:
        """Log a client's SetData at the next zxid.

        This shortcut repeats `add` to avoid the cost of a call, because most Txns are SetData.
        """
        last = self.last_logged_zxid
        zxid = last + 1 if last & ZXID_COUNTER_LAST < self._counter_last else self.next_zxid()
        wall_ms = self.wall_ms
        record = encode_set(zxid, session_id, correlation_id & _U32_LAST, wall_ms, body)
        if not self.new_records:
            self._first_zxid = zxid
        self.new_records.append(record)
        self.last_logged_zxid = zxid
        self.count += 1
        size = len(record)
        self.bytes_count += size
        self.pending.append(
            (zxid, session_id, wall_ms, body, connection, correlation_id, _SET_DATA_KEY, None, size)
        )

    def add_sync(
        self, connection: Connection, correlation_id: int, api_key: int, message: SyncRequest
    ) -> None:
        """Let a sync wait until everything that is logged now is applied."""
        zxid = self.last_logged_zxid
        self.pending.append((zxid, 0, 0, None, connection, correlation_id, api_key, message, 0))

    def take_append(self) -> Append:
        """Return the Append of `new_records`, which must not be empty."""
        assert self.new_records, "there are no new records"
        append = Append(self.new_records, self._first_zxid, self.last_logged_zxid)
        self.new_records = []
        return append

    def on_applied(self, count: int, bytes_count: int) -> None:
        """Subtract Txns that were removed from `pending` and applied."""
        self.count -= count
        self.bytes_count -= bytes_count

    def roll_back(self, first_zxid: int, last_applied_zxid: int) -> list[Pending]:
        """Remove and return all outstanding Txns from `first_zxid` on, which were not written.
        Their zxids are used again."""
        assert last_applied_zxid < first_zxid, (last_applied_zxid, first_zxid)
        taken = list(map(Pending._make, self.pending))
        for each in taken:
            assert each.body is None or each.zxid >= first_zxid, f"{each.zxid:#x} is durable"
        self.pending.clear()
        self.last_logged_zxid = last_applied_zxid
        self.count = self.bytes_count = 0
        return taken

    def check_invariants(self, last_applied_zxid: int) -> None:
        """Check that all redundant counters agree. For tests and the simulator."""
        pending = list(map(Pending._make, self.pending))
        zxids = [each.zxid for each in pending if each.body is not None]
        assert zxids == sorted(set(zxids)), zxids
        assert not zxids or zxids[0] > last_applied_zxid, zxids
        assert not zxids or zxids[-1] == self.last_logged_zxid, zxids
        assert len(zxids) == self.count, (zxids, self.count)
        sizes = sum(each.size_bytes for each in pending)
        assert sizes == self.bytes_count, (sizes, self.bytes_count)
