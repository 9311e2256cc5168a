"""Detects consumer mistakes in a test, by comparing committed offsets with the delivered records.

Each detected mistake is a *finding*, which the test's report shows. The class `Findings` in the
module `findings` collects them. It holds its thread lock whenever it calls a public method of this
module.
"""

from collections import Counter, deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any, Final

from duolog_protocol.batches.batch_headers import CorruptBatchError, iter_headers
from duolog_protocol.broker.group_messages import OFFSET_FETCH

from ..faults.exchange import Exchange, Partition
from .members import ObservedConsumers
from .remedies import Finding

_KEPT_FETCHES: Final = 100
_NEXT_OFFSET: Final = "commit the offset of the last processed record plus 1"


class _Commits:
    """The commits of one group for one partition."""

    def __init__(self) -> None:
        self.first = self.last = self.stored = -1
        self.count = 0
        """Number of commits that have moved the offset forward."""
        self.short_count = 0
        """Number of those that named the last record of a fetch."""
        self.has_reached_end = False
        """Whether a commit has included all records of a fetch."""


class OffsetFindings:
    """Watches the fetches, the lookups of offsets and the commits of the program."""

    def __init__(
        self,
        lock: AbstractContextManager[Any],
        counts: Counter[str],
        members: ObservedConsumers,
        end_of: Callable[[Partition], int],
    ) -> None:
        """`end_of` returns the end offset of a log, or -1 if no running broker has the log."""
        self._lock = lock
        self._counts = counts
        self._end_of = end_of
        self._members = members
        self._positions: dict[Partition, dict[str, int]] = {}
        """By client id: the highest offset that it has fetched, or looked up."""
        self._read_ends: dict[Partition, int] = {}
        """The offset after the last batch that any client has received."""
        self._looked_up: dict[Partition, int] = {}
        self._fetches: dict[Partition, deque[range]] = {}
        self._commits: dict[tuple[str, Partition], _Commits] = {}
        self._found: dict[tuple[str, str, str], Finding] = {}
        self._jumps: dict[tuple[str, Partition, int], Finding] = {}
        """By group, partition and first skipped offset, until the group reads that offset."""

    def found(self) -> list[Finding]:
        """Return the findings so far."""
        found = dict(self._found)
        for (group, key, _), jump in self._jumps.items():
            found.setdefault((jump.kind, group, key[0]), jump)
        right = {group for (group, _), each in self._commits.items() if each.has_reached_end}
        for (group, key), each in self._commits.items():
            fetches = self._fetches.get(key)
            if group in right or not fetches or each.last != max(x.stop for x in fetches) - 1:
                continue
            # A program that stops before its last record also commits that offset, but only once.
            start = min(x.start for x in fetches)
            names_each = each.first == start and each.count == each.last - start + 1 > 2
            if names_each or each.short_count == each.count > 1:
                text = (
                    f"group {group!r} commits the offset of its last record ({each.last} of "
                    f"{key[0]}-{key[1]}), so each restart repeats that record"
                )
                finding = Finding("commit_one_behind", text, _NEXT_OFFSET)
                found.setdefault((finding.kind, group, key[0]), finding)
        return list(found.values())

    def _add(self, kind: str, group: str, topic: str, text: str, remedy: str) -> None:
        finding = Finding(kind, f"group {group!r} {text}", remedy)
        self._counts[kind] += 1
        self._found.setdefault((kind, group, topic), finding)

    def _raise_to(self, exchange: Exchange, key: Partition, offset: int) -> None:
        known, client_id = self._positions.setdefault(key, {}), exchange.seen.client_id
        known[client_id] = max(known.get(client_id, 0), offset)

    def on_fetch(self, exchange: Exchange) -> None:
        """Examine a fetch, and later its response."""
        member = self._members.reading(exchange.connection)
        for each in exchange.message.partitions:
            key, offset = each[:2], each.fetch_offset
            log = exchange.broker.broker.logs.logs.get(key)  # deleted records are not skipped
            fetched = max(self._read_ends.get(key, 0), 0 if log is None else log.log_start_offset)
            is_reset = fetched < offset == self._looked_up.get(key)
            if is_reset and member and self._members.delivered_end(member, key) >= 0:
                text = f"never received the offsets {fetched} to {offset - 1} of {key[0]}-{key[1]}"
                remedy = "start at the earliest offset if nothing is committed (auto.offset.reset)"
                jump = member.group_id, key, fetched
                self._jumps[jump] = Finding("skipped", f"group {member.group_id!r} {text}", remedy)
                self._counts[f"skipped {jump}"] += 1
            self._raise_to(exchange, key, offset)
        exchange.on_sent.append(self._on_fetched)

    def _on_fetched(self, exchange: Exchange) -> None:
        member = self._members.reading(exchange.connection)
        with self._lock, suppress(CorruptBatchError):
            for each in exchange.response.partitions:
                for _, last in deque(iter_headers(each.records), maxlen=1):
                    self._raise_to(exchange, each[:2], last.next_offset)
                    known = self._read_ends.get(each[:2], 0)
                    self._read_ends[each[:2]] = max(known, last.next_offset)
            for key, offsets in exchange.fetched_ranges().items():
                self._fetches.setdefault(key, deque(maxlen=_KEPT_FETCHES)).append(offsets)
            for each in exchange.message.partitions:
                for jump in list(self._jumps):
                    is_own = member is not None and jump[:2] == (member.group_id, each[:2])
                    if is_own and each.fetch_offset <= jump[2] < self._read_ends.get(jump[1], 0):
                        del self._jumps[jump], self._counts[f"skipped {jump}"]

    def on_lookup(self, exchange: Exchange) -> None:
        """Take the offsets in a response: a program may commit them without a fetch."""
        response = exchange.response
        with self._lock:
            for part in response.groups if exchange.key == OFFSET_FETCH.key else [response]:
                for each in part.partitions:
                    self._raise_to(exchange, each[:2], each.offset)
                    if exchange.key != OFFSET_FETCH.key:
                        self._looked_up[each[:2]] = each.offset

    def on_commit(self, exchange: Exchange) -> None:
        """Examine a commit, also one in a transaction."""
        message = exchange.message
        for each in message.partitions:
            key, name = each[:2], f"{each.topic}-{each.partition}"
            known = self._positions.get(key, {})
            # The producer of a transaction commits for a consumer with another client id.
            position = known.get(exchange.seen.client_id, 0)
            if hasattr(message, "producer_id"):
                position = max(known.values(), default=0)
            if message.generation_id >= 0 and each.offset > position:
                text = (
                    f"committed offset {each.offset} of {name}, but had fetched only the offsets "
                    f"below {position}"
                )
                remedy = f"{_NEXT_OFFSET}, for its partition"
                # Within the log, the program may have sought an offset that it keeps elsewhere.
                kind = "commit_beyond_fetch" if 0 <= self._end_of(key) < each.offset else "skipped"
                self._add(kind, message.group_id, each.topic, text, remedy)
            commits = self._commits.setdefault((message.group_id, key), _Commits())
            ends = {x.stop for x in self._fetches.get(key, ())}
            commits.has_reached_end |= bool(ends) and each.offset >= max(ends)
            if each.offset > commits.last:
                commits.first = commits.first if commits.count else each.offset
                commits.count += 1
                commits.short_count += each.offset + 1 in ends and each.offset not in ends
                commits.last = each.offset
        if not hasattr(message, "producer_id"):  # a transaction may abort, and so take it back
            exchange.on_answer.append(self._on_committed)

    def _on_committed(self, exchange: Exchange) -> None:
        group = exchange.message.group_id
        stored = {each[:2] for each in exchange.response.partitions if not each.error_code}
        with self._lock:
            for each in exchange.message.partitions:
                if each[:2] in stored:
                    commits = self._commits[group, each[:2]]
                    if each.offset < commits.stored:
                        text = (
                            f"moved its offset of {each.topic}-{each.partition} back from "
                            f"{commits.stored} to {each.offset}"
                        )
                        remedy = "commit in the order of the offsets, and never retry an old commit"
                        self._add("commit_backwards", group, each.topic, text, remedy)
                    commits.stored = each.offset
