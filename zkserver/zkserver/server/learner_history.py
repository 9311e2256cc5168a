"""Brings one follower or observer up to date from the leader's disk: a snapshot, then the log.

The follower or observer (the learner) sets the pace. The leader sends a snapshot in chunks, and
sends the next chunk once the learner has stored the previous one. It then sends the log in parts,
until all durable records are sent. At most two parts are unacknowledged at any time.

So neither server needs much memory, however far the learner is behind. Each part is at least twice
as large as what the leader has logged since the previous part. A learner that can store data at
that speed therefore catches up even while clients write.

Each part is read by a separate job on the thread for disk operations. All other code of this module
runs in the event loop.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import StorageError
from duolog_protocol.tuples import NamedTuple

from ..storage.log_cursor import LogCursor
from ..storage.recovery import DataDirectory
from ..wire.quorum_messages import LeaderMessage, SnapshotBegin, SnapshotChunk, SnapshotEnd
from ..zab.peer_events import PeerLinkId, SendHistory, SendSnapshot

MAX_PARTS_AHEAD: Final = 2
"""Maximum number of parts of the log that were sent and not yet stored."""
MAX_PART_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of a part, unless a single record is larger."""
MAX_LOST_BYTES: Final = 1024 * 1024 * 1024
"""If a learner falls behind by more than this during the transfer, it is unlikely to catch up."""


class HistoryUnavailable(Exception):
    """The history cannot be read because it was deleted or is damaged."""

    def __init__(self, reason: str, snapshot_zxid: int = 0) -> None:
        """`snapshot_zxid`: a snapshot that replaces the unreadable part of the log, or 0 if there
        is none."""
        super().__init__(reason)
        self.snapshot_zxid = snapshot_zxid


class HistoryPart(NamedTuple):
    """The part of the history that one job has read."""

    messages: list[LeaderMessage]
    """The next messages of a snapshot."""
    records: list[bytes]
    is_last: bool
    """Whether this part contains everything that was durable when it was read."""


class LearnerHistory:
    """The transfer of the history to one learner."""

    __slots__ = (
        "_awaits_chunk",
        "_chunk_count",
        "_chunks",
        "_crc",
        "_cursor",
        "_data",
        "_lost_bytes",
        "_part_bytes",
        "_snapshot_zxid",
        "_unstored",
        "_written_bytes",
        "is_reading",
        "is_wanted",
        "link",
    )

    def __init__(
        self,
        effect: SendHistory | SendSnapshot,
        data: DataDirectory,
        part_bytes: int,
        written_bytes: int,
    ) -> None:
        """`part_bytes`: minimum size of a part. `written_bytes`: total size of the records logged
        so far."""
        self.link: PeerLinkId = effect.link
        self.is_reading = False
        """Whether the disk thread is reading the next part."""
        self.is_wanted = True
        """False once the transfer has ended; pending reads are then discarded."""
        self._data = data
        self._part_bytes = part_bytes
        self._written_bytes = written_bytes
        """`written_bytes` when the last part was read."""
        self._lost_bytes = 0
        """How far the learner has fallen behind since the start of the transfer, up to the last
        part."""
        self._chunks: Iterator[bytes] | None = None
        """The chunks of the snapshot, while it is being sent."""
        self._chunk_count = self._crc = self._snapshot_zxid = 0
        self._cursor: LogCursor | None = None
        """Position in the log, after the snapshot was read or if none is needed."""
        if isinstance(effect, SendHistory):
            self._cursor = LogCursor(data.log, effect.after_zxid)
        self._awaits_chunk = False
        """Whether a chunk was sent and is not stored yet."""
        self._unstored: deque[int] = deque()
        """Last zxid of each part that was sent and is not stored yet."""

    @property
    def zxid(self) -> int:
        """The zxid up to which the history was read; 0 during the snapshot."""
        return 0 if self._cursor is None else self._cursor.zxid

    @property
    def may_read(self) -> bool:
        """Whether the next part may be read and sent."""
        return not self._awaits_chunk and len(self._unstored) < MAX_PARTS_AHEAD

    def is_too_slow(self, written_bytes: int) -> bool:
        """Return whether the learner lags too far to delay log purging, which then resumes."""
        if self._cursor is None:
            return False  # a snapshot has a fixed size
        return self._lost_bytes + written_bytes - self._written_bytes > MAX_LOST_BYTES

    def sent(self, part: HistoryPart) -> None:
        """Record that a part was sent."""
        if part.messages and type(part.messages[-1]) is SnapshotChunk:
            self._awaits_chunk = True
        if part.records:
            self._unstored.append(int.from_bytes(part.records[-1][:8], "big"))

    def chunk_stored(self) -> None:
        """The learner has stored a chunk. It may report this more than once."""
        self._awaits_chunk = False

    def records_stored(self, zxid: int) -> None:
        """The learner has stored the log up to `zxid`."""
        unstored = self._unstored
        while unstored and unstored[0] <= zxid:
            unstored.popleft()

    def read(self, written_bytes: int) -> HistoryPart:
        """Read the next part, in the disk thread. Raises HistoryUnavailable, OSError."""
        try:
            if self._cursor is None:
                self._written_bytes = written_bytes
                return HistoryPart(self._read_snapshot(), [], False)
            since_bytes = written_bytes - self._written_bytes
            self._written_bytes = written_bytes
            part_bytes = min(2 * since_bytes, MAX_PART_BYTES)
            records, is_last = self._cursor.read(max(self._part_bytes, part_bytes))
            self._lost_bytes += since_bytes - sum(map(len, records))
            return HistoryPart([], records, is_last)
        except (StorageError, FileNotFoundError) as error:
            raise HistoryUnavailable(str(error), self._replacement_snapshot()) from error

    def _replacement_snapshot(self) -> int:
        """Return the zxid of a snapshot that replaces the unreadable part of the log, or 0."""
        if self._cursor is None:
            return 0
        zxid, _ = self._data.snapshot_to_send()
        return zxid if zxid > self._cursor.zxid else 0

    def _read_snapshot(self) -> list[LeaderMessage]:
        """Return the messages with the next chunk, and the begin or end of the snapshot."""
        messages: list[LeaderMessage] = []
        data = self._data
        if self._chunks is None:
            zxid, self._chunks = data.snapshot_to_send()
            if zxid == 0:
                raise HistoryUnavailable("no readable snapshot is available")
            self._snapshot_zxid = zxid
            messages.append(SnapshotBegin(zxid))
        zxid = self._snapshot_zxid
        try:
            chunk = next(self._chunks, None)
        except StorageError:
            data.verified.damaged(zxid)
            raise
        if chunk is None:
            messages.append(SnapshotEnd(zxid, self._chunk_count, self._crc))
            self._cursor = LogCursor(data.log, zxid)
        else:
            self._chunk_count += 1
            self._crc = crc32c(chunk, self._crc)
            messages.append(SnapshotChunk(chunk))
        return messages

    def close(self) -> None:
        """Close the files. Must not be called during `read`. Idempotent."""
        chunks, self._chunks = self._chunks, None
        if chunks is not None and hasattr(chunks, "close"):
            chunks.close()
        if self._cursor is not None:
            self._cursor.close()
