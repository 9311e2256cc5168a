"""Rebuilds the tree and the sessions after a truncation of the log or a snapshot from the leader.

A follower or observer needs this when its leader has told it to truncate its log, or has sent it a
snapshot. The new state is built on the thread for disk operations. The event loop switches to it
when it processes the event that reports the truncation or the installed snapshot.
"""

from collections.abc import Callable, Iterator

from duolog_protocol.errors import StorageError

from ..storage.recovery import DataDirectory
from ..tree.datatree import CONFIG_PATH
from ..tree.snapshot_loading import load_snapshot
from ..tree.state import ReplicatedState
from ..wire.txns import decode_txn
from ..zab.members import parse_config
from ..zab.membership import Membership, membership_of


class DiskStateBuilder:
    """Implements `peer_disk.StateBuilder`."""

    def __init__(self, data: DataDirectory, applied_zxid: Callable[[], int]) -> None:
        """`applied_zxid` returns the last zxid of the current state."""
        self._data = data
        self._applied_zxid = applied_zxid
        self._built: ReplicatedState | None = None

    def take(self) -> ReplicatedState | None:
        """Remove and return the new state, if there is one. Called in the event loop."""
        built, self._built = self._built, None
        return built

    def on_truncated(self, zxid: int) -> None:
        """Build a new state if the current one contains truncated records."""
        if zxid < self._applied_zxid():
            self._built = state_on_disk(self._data)

    def on_received(self, zxid: int, chunks: Iterator[bytes]) -> None:
        """Load the state from a leader's snapshot. Raises StorageError."""
        state = load_snapshot(chunks)
        if state.last_applied_zxid != zxid:
            raise StorageError(
                f"the snapshot {zxid:#x} contains the state at zxid {state.last_applied_zxid:#x}"
            )
        self._built = state


def state_on_disk(data: DataDirectory) -> ReplicatedState:
    """Load the newest snapshot and the log after it. Blocks. Raises StorageError, OSError."""
    zxid, chunks = data.newest_snapshot()
    state = load_snapshot(chunks) if zxid else ReplicatedState()
    for record in data.log.read_from(zxid):
        state.replay(decode_txn(record))
        state.changes.clear()
    if state.last_applied_zxid != data.log.last_zxid:
        raise StorageError("the new state does not end at the last record of the log")
    return state


def membership_in(state: ReplicatedState) -> Membership | None:
    """Return the members in `/zookeeper/config`, or None if it is empty. Raises StorageError."""
    data = state.tree.nodes[CONFIG_PATH].data
    if not data:
        return None
    try:
        members, version = parse_config(data)
    except ValueError as error:
        raise StorageError(f"{CONFIG_PATH}: {error}") from error
    return membership_of(members, version=version)
