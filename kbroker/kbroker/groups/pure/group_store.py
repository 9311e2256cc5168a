"""Writes the records of one consumer group or share group to `__consumer_offsets`.

Such a group changes its state in memory at once, because each heartbeat depends on the result of
the previous one. The state in memory is therefore newer than the log. A client must not see state
that could be lost, so the method `when_stored` holds back each response until the records are
acknowledged.

A group has at most one append in flight, and repeats it until it succeeds. The log therefore always
has a prefix of the group's records.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from duolog_protocol.error_codes import KafkaErrorCode

from ...coordinator.pure.append_errors import commit_error
from ...coordinator.pure.record_batches import record_ends
from ...coordinator.pure.timers import Timer
from .context import GroupContext
from .offsets_topic_records import KindKey, decode_key

APPEND_BYTES: Final = 256 * 1024
"""Maximum size of an append with more than one record."""
RETRY_MS: Final = 1_000

EncodedRecord = tuple[bytes, bytes | None]
"""A key and its value; None deletes the key."""
OnStored = Callable[[KafkaErrorCode], None]


class GroupStore:
    """The records of one group that the log has not acknowledged yet."""

    def __init__(self, context: GroupContext) -> None:
        self.error = KafkaErrorCode.NONE
        """Result of the last append. After a failure, requests should not add further records."""
        self.on_too_large: Callable[[KindKey], None] | None = None
        """If set, a record that the log refuses for its size is dropped and reported here."""
        self._context = context
        self._append_bytes = APPEND_BYTES
        self._keys: deque[bytes] = deque()
        self._ends: deque[bytes] = deque()
        self._stored_count = 0
        self._waiting: deque[tuple[int, OnStored]] = deque()
        """Callbacks, each with the value of `_stored_count` for which it waits."""
        self._is_writing = False
        self._is_abandoned = False
        self._timer = Timer(self._write)

    @property
    def is_busy(self) -> bool:
        """Whether the state in memory is ahead of the log."""
        return bool(self._ends)

    def add(self, records: Iterable[EncodedRecord]) -> None:
        """Queue records. Those of one turn of the event loop share an append."""
        records = list(records)
        self._keys += [key for key, _ in records]
        self._ends += record_ends(records)
        if self._ends and not self._is_writing and self._timer.deadline_ms is None:
            self._context.timers.arm(self._timer, 0)

    def when_stored(self, on_stored: OnStored) -> None:
        """Call `on_stored` once all queued records are acknowledged, or with a client's error."""
        if self._ends:
            self._waiting.append((self._stored_count + len(self._ends), on_stored))
            self._write()
        else:
            on_stored(KafkaErrorCode.NONE)

    def abandon(self) -> None:
        """Refuse the waiting requests with NOT_COORDINATOR, and write nothing more."""
        self._context.timers.discard(self._timer)
        self._is_writing = self._is_abandoned = True
        self._fail(KafkaErrorCode.NOT_COORDINATOR)

    def _write(self) -> None:
        if self._is_writing or not self._ends:
            return
        self._context.timers.cancel(self._timer)
        ends: list[bytes] = []
        size_bytes = 0
        for each in self._ends:
            size_bytes += len(each)
            if ends and size_bytes > self._append_bytes:
                break
            ends.append(each)
        self._is_writing = True
        self._context.writer.write_encoded(ends, (), lambda code: self._on_written(len(ends), code))

    def _on_written(self, count: int, error_code: KafkaErrorCode) -> None:
        if self._is_abandoned:
            return
        self._is_writing = False
        if error_code is KafkaErrorCode.MESSAGE_TOO_LARGE and count > 1:
            self._append_bytes //= 2
            self._write()
            return
        if error_code is not KafkaErrorCode.NONE:
            self._context.timers.arm(self._timer, RETRY_MS)
            if error_code is KafkaErrorCode.MESSAGE_TOO_LARGE and self.on_too_large is not None:
                self._ends.popleft()
                if isinstance(key := decode_key(self._keys.popleft()), KindKey):
                    self.on_too_large(key)
            self._fail(_CLIENT_ERRORS.get(error_code) or commit_error(error_code))
            return
        self.error = error_code
        self._stored_count += count
        for _ in range(count):
            self._ends.popleft()
            self._keys.popleft()
        while self._waiting and self._waiting[0][0] <= self._stored_count:
            self._waiting.popleft()[1](error_code)
        self._write()

    def _fail(self, error_code: KafkaErrorCode) -> None:
        self.error = error_code if self._ends else KafkaErrorCode.NONE
        waiting, self._waiting = self._waiting, deque()
        for _, on_stored in waiting:
            on_stored(error_code)


_CLIENT_ERRORS: Final = {
    KafkaErrorCode.REQUEST_TIMED_OUT: KafkaErrorCode.COORDINATOR_NOT_AVAILABLE,
    KafkaErrorCode.MESSAGE_TOO_LARGE: KafkaErrorCode.UNKNOWN_SERVER_ERROR,
    KafkaErrorCode.RECORD_LIST_TOO_LARGE: KafkaErrorCode.UNKNOWN_SERVER_ERROR,
}
