"""A follower's fetch session with one leader: decides what each request acknowledges. No I/O.

One long-polling request covers all partitions of that leader, and lists only the fetch offsets
(*positions*) that have changed. Normally, the follower stores all new records before the next
request, with a sync if the topic has `durability=fsync`. The next position therefore tells the
leader that these records are stored.

On a slow and busy disk, the leader's next records would wait for the running sync, for the one that
stores the previous records, and then for their own. The follower therefore *fetches ahead*: it
sends the next position at once, together with the end of its stored records. After the sync, it
sends the new end in a *report*, which is a position that asks for no records.

    REPORTED    -> SYNCING     a position is sent while its records are not stored
    SYNCING     -> UNREPORTED  a sync ends
    UNREPORTED  -> REPORTED    a report or a position is sent, and all records are stored
    UNREPORTED  -> SYNCING     the same, but newer records wait for another sync
    any         -> REPORTED    a new session begins, whose first positions wait for their syncs

A request has limited room. Positions and reports therefore wait in one queue, and a partition keeps
its place until it is served: with n partitions, its turn comes within n / `MAX_POSITIONS` requests.

An answer counts only if it belongs to the newest position of its partition. Any other is stale: the
partition may have another leader epoch by now (KAFKA-7786, KAFKA-13207).

Source: KIP-227; Kafka `FetchSessionHandler`. The module `follower_fetches` is the leader's side.
"""

from abc import abstractmethod
from enum import Enum, auto
from typing import Final, NamedTuple

from duolog_protocol.broker.broker_messages import (
    FetchPartition,
    FetchPartitionResponse,
    FetchRequest,
    FetchResponse,
)
from duolog_protocol.types import TopicPartition

from ...network.pure.throttle import SLICE_MS
from .leader_disputes import CUT_OFF

MAX_POSITIONS = 400  # mypyc would inline a `Final`, which a test could not replace
"""Maximum number of partitions in a follower's Fetch request, because the leader handles them all
in one turn of its event loop."""
REPORT_MAX_BYTES: Final = 0
"""The `partition_max_bytes` with which a follower only reports a sync, and asks for no records."""
MAX_AHEAD_MS: Final = 250
"""A follower stops fetching once a sync takes this long, so that its leader notices a hung disk."""
_FULL_WAIT_MS: Final = 5
"""The `max_wait_ms` of a Fetch request with the maximum number of partitions. It is short, because
more partitions may be waiting for the next request."""
_MAX_REQUESTS: Final = 1 << 30
"""Maximum number of requests in a fetch session, because the session epoch has 31 bits."""
_NEVER: Final = 1 << 60  # compiled code needs no object for an integer of this size
_UNSENT: Final = _NEVER
"""The value of `sent_in` while a partition's fetch offset has yet to be sent to the leader."""
_CUT_OFF: Final[int] = CUT_OFF  # compiled code would look up the imported name at each use


class FollowerFetchLimits(NamedTuple):
    """A follower's fetch settings. Each field is one of Kafka's `replica.fetch.*` settings."""

    wait_max_ms: int = 500
    max_bytes: int = 1024 * 1024
    """Maximum size of the records of one partition in a response"""
    response_max_bytes: int = 10 * 1024 * 1024
    backoff_ms: int = 1000


DEFAULT_LIMITS: Final = FollowerFetchLimits()


class SyncState(Enum):
    """Whether the leader knows that a follower has synced the records below its fetch offset."""

    REPORTED = auto()
    """The follower owes the leader no report of a sync."""
    SYNCING = auto()
    """The follower has sent a fetch offset, and is still syncing the records below it."""
    UNREPORTED = auto()
    """The follower's sync has ended, but the leader has not been told yet."""


class PartitionFetchState:
    """A partition in a fetch session. A subclass connects it to a log."""

    def __init__(self, key: TopicPartition) -> None:
        self.key = key
        self.state = SyncState.REPORTED
        self.sent_in = _UNSENT
        """Session epoch of the request that carried this partition's newest fetch offset."""
        self.reported_offset = _NEVER
        """End offset of this follower's stored records, as last sent to the leader."""

        self.may_fetch_ahead = False
        """Whether the follower may fetch again before it has synced the last records it got."""
        self.retry_at_ms = 0
        """Time before which the partition is not fetched, after an error or a throttle."""

    @abstractmethod
    def topic_id(self) -> str:
        """Return the id of the topic (KIP-516)."""

    @abstractmethod
    def stored_offset(self) -> int:
        """Return the end (exclusive) of the records that are stored as `durability` requires."""

    @abstractmethod
    def is_stored(self) -> bool:
        """Return whether all records of the log are stored."""

    @abstractmethod
    def is_blocked(self) -> bool:
        """Return whether the log cannot fetch now, as during a truncation."""

    @abstractmethod
    def start_sync(self) -> None:
        """Schedule a sync, which ends with a call of `FetchSession.on_synced`."""

    @abstractmethod
    def reserve_bytes(self, replica_id: int, now_ms: int) -> int:
        """Return how many bytes the next fetch may ask for; 0 if the throttle allows none."""

    @abstractmethod
    def position(self, max_bytes: int) -> FetchPartition:
        """Return the partition's entry for a Fetch request, at the log end offset."""


class FetchSession[P: PartitionFetchState]:
    """The partitions that a follower fetches from one leader, and what that leader knows of them.

    Only `_change` sets a partition's `state` and `sent_in`. It also keeps the indexes, thanks to
    which an idle partition costs nothing.
    """

    def __init__(self, limits: FollowerFetchLimits) -> None:
        self._wait_max_ms: int = limits.wait_max_ms
        self._response_max_bytes: int = limits.response_max_bytes
        self.partitions: dict[tuple[str, int], P] = {}
        self._queue: dict[P, None] = {}
        """Partitions whose fetch offset or completed sync has yet to be sent, oldest first."""
        self._syncing_since_ms: dict[P, int] = {}
        """Partitions that fetch while they sync, with the time when that began, oldest first."""
        self._cut_off: set[P] = set()
        """Partitions whose leader last answered that it cannot read its metadata (`CUT_OFF`)."""

        self._session_id = 0
        """Id of the session; 0 until the first answer."""
        self._first_request: FetchRequest | None = None
        """The request that began the session."""
        self._requests_count = 0
        """Number of requests in this session."""

    @property
    def is_leader_cut_off(self) -> bool:
        """Whether the leader rejects fetches, and says that it cannot read cluster metadata."""
        return bool(self._cut_off)

    def _change(self, partition: P, state: SyncState, sent_in: int, now_ms: int = -1) -> None:
        """Set a partition's sync state and update the indexes. SYNCING requires `now_ms`."""
        if state is not partition.state:
            if state is SyncState.SYNCING:
                assert now_ms >= 0, partition.key
                self._syncing_since_ms[partition] = now_ms
            elif partition.state is SyncState.SYNCING:
                del self._syncing_since_ms[partition]
            partition.state = state
        partition.sent_in = sent_in

        if sent_in == _UNSENT or state is SyncState.UNREPORTED:
            self._queue[partition] = None  # one that is queued already keeps its place
        elif partition in self._queue:
            del self._queue[partition]

    def check_invariants(self) -> None:
        """Assert that the session's queue and indexes agree with the state of every partition."""
        for key, partition in self.partitions.items():
            state = partition.state
            is_queued = partition.sent_in == _UNSENT or state is SyncState.UNREPORTED
            assert (partition in self._queue) == is_queued, (key, state, partition.sent_in)
            assert (partition in self._syncing_since_ms) == (state is SyncState.SYNCING), key
        for partition in [*self._queue, *self._syncing_since_ms, *self._cut_off]:
            assert self.partitions.get(partition.key) is partition, partition.key

    # ---- events --------------------------------------------------------------------------------

    def add(self, partition: P) -> None:
        """Add a new partition to the fetch session."""
        assert partition.key not in self.partitions, partition.key
        self.partitions[partition.key] = partition
        self.send_again(partition)

    def remove(self, key: TopicPartition) -> bool:
        """Stop fetching a partition.

        Returns whether the partition was waiting for a sync or to be sent. In both cases, the next
        request may have been waiting for it.
        """
        partition = self.partitions.pop(key, None)
        if partition is None:
            return False
        is_awaited = partition in self._queue or partition.state is SyncState.SYNCING
        self._change(partition, SyncState.REPORTED, 0)  # an idle partition is in no index
        self._cut_off.discard(partition)
        return is_awaited

    def send_again(self, partition: P) -> None:
        """Queue a partition's fetch offset to be sent, and ignore responses to earlier ones."""
        self._change(partition, partition.state, _UNSENT)

    def on_synced(self, partition: P) -> None:
        """Record that a sync of the partition's log has ended.

        If the follower sent its fetch offset before the sync ended, queue a message that tells the
        leader that those records are now stored.
        """
        if partition.state is SyncState.SYNCING:
            self._change(partition, SyncState.UNREPORTED, partition.sent_in)

    def begin(self) -> None:
        """Begin a new fetch session: resend all fetch offsets, and ignore earlier responses."""
        self._session_id = 0
        self._requests_count = 0
        self._first_request = None
        self._cut_off.clear()
        for partition in self.partitions.values():
            partition.may_fetch_ahead = False
            self._change(partition, SyncState.REPORTED, _UNSENT)

    def accept_response(self, request: FetchRequest, response: FetchResponse) -> bool:
        """Return whether a response belongs to this session. The first one sets the session id."""
        if request is self._first_request:
            self._session_id = response.session_id
            return True
        return request.session_epoch != 0 and request.session_id == self._session_id

    def accept_answer(self, request_number: int, answer: FetchPartitionResponse) -> P | None:
        """Return the partition that an entry of a fetch response is for; None if it is stale.

        Two requests can be in flight, so the partition may be gone, or have a newer fetch offset.
        """
        partition = self.partitions.get(answer[:2])
        if partition is None or partition.sent_in > request_number:
            return None

        error_code: int = answer.error_code
        if error_code == _CUT_OFF:
            self._cut_off.add(partition)
        elif self._cut_off:
            self._cut_off.discard(partition)

        # After sending records, an error or a diverging epoch, the leader drops the partition from
        # the session until it gets the next position.
        if is_answer(answer):
            self.send_again(partition)
        return partition

    # ---- requests ------------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether the leader has been sent every new fetch offset, and told of every ended sync."""
        return not self._queue

    def next_due_ms(self, now_ms: int) -> int | None:
        """Return when a fetch offset or a completed sync can next be sent; None if none waits."""
        due_ms = _NEVER
        for partition in self._queue:
            if partition.is_blocked():
                continue
            if partition.state is SyncState.UNREPORTED or partition.retry_at_ms <= now_ms:
                return now_ms
            due_ms = min(due_ms, partition.retry_at_ms)
        return None if due_ms == _NEVER else due_ms

    def next_request(self, replica_id: int, replica_epoch: int, now_ms: int) -> FetchRequest | None:
        """Return the next fetch; None if there is nothing to fetch now, or a sync is not complete.

        `replica_id` and `replica_epoch` identify this broker.
        """
        first = self._first_request
        if first is not None:
            # A session's id arrives with its first response. Until then, another request has to
            # begin a new session, which is pointless if the first one had the maximum size.
            if not self._session_id and len(first.partitions) == MAX_POSITIONS:
                return None

            # A new broker epoch also needs a new session, as does a session epoch that overflows.
            has_new_epoch = first.replica_epoch != replica_epoch
            if not self._session_id or has_new_epoch or self._requests_count > _MAX_REQUESTS:
                self.begin()

        if self._unstored_ms(now_ms) >= MAX_AHEAD_MS:
            return None
        listed: list[P] = []
        sizes: list[int] = []
        if not self._take_turns(listed, sizes, replica_id, now_ms):
            return None

        positions: list[FetchPartition] = []
        has_two_offsets = False
        for index, partition in enumerate(listed):
            max_bytes = sizes[index]
            positions.append(partition.position(max_bytes))
            partition.reported_offset = partition.stored_offset()

            # A request that only reports a sync keeps `sent_in`, so that the response to the
            # previous fetch, which may still be in flight, is not discarded as stale.
            is_report = max_bytes == REPORT_MAX_BYTES
            sent_in = partition.sent_in if is_report else self._requests_count
            state = SyncState.REPORTED if partition.is_stored() else SyncState.SYNCING
            self._change(partition, state, sent_in, now_ms)
            if is_report or state is SyncState.SYNCING:
                has_two_offsets = True

        stored_offsets: tuple[int, ...] = ()
        if has_two_offsets:
            stored_offsets = tuple([partition.reported_offset for partition in listed])

        request = FetchRequest(
            replica_id,
            replica_epoch,
            # A full request must return quickly, because more positions may be waiting.
            _FULL_WAIT_MS if len(positions) == MAX_POSITIONS else self._wait_max_ms,
            1,  # min_bytes
            self._response_max_bytes,
            0,  # isolation_level
            self._session_id,
            self._requests_count,  # session_epoch
            "",  # rack_id
            tuple(positions),
            tuple([partition.topic_id() for partition in listed]),
            (),  # forgotten
            stored_offsets,
            self._unstored_ms(now_ms),
        )

        if not self._requests_count:
            self._first_request = request
        self._requests_count += 1
        return request

    def _take_turns(self, listed: list[P], sizes: list[int], replica_id: int, now_ms: int) -> bool:
        """Choose the partitions of a request from the front of the queue, with their `max_bytes`.

        Returns whether the request can be sent now.
        """
        room_count = MAX_POSITIONS
        must_wait = False
        without_news: list[P] = []
        for partition in self._queue:
            if len(listed) == room_count:
                break
            if partition.is_blocked():
                continue

            max_bytes = REPORT_MAX_BYTES
            if partition.sent_in == _UNSENT and partition.retry_at_ms <= now_ms:
                # A fetch offset acknowledges all records below it, so they must be stored first,
                # unless the request can say how many of them are.
                if not partition.is_stored() and not self._may_fetch_ahead(partition):
                    partition.start_sync()
                    must_wait = True
                    continue
                max_bytes = partition.reserve_bytes(replica_id, now_ms)
                if not max_bytes:
                    partition.retry_at_ms = now_ms + SLICE_MS // 2

            # Without a position to send, the partition can still have to report.
            if max_bytes == REPORT_MAX_BYTES:
                if partition.state is not SyncState.UNREPORTED:
                    continue
                if partition.stored_offset() <= partition.reported_offset:
                    without_news.append(partition)
                    continue
            listed.append(partition)
            sizes.append(max_bytes)

        # A sync that has stored nothing new needs no report, but the next one may.
        for partition in without_news:
            if partition.is_stored():
                self._change(partition, SyncState.REPORTED, partition.sent_in)
            else:
                partition.start_sync()
                self._change(partition, SyncState.SYNCING, partition.sent_in, now_ms)

        # The request waits for the syncs, so that it acknowledges all partitions at once. An empty
        # request only waits for records, which is pointless if all partitions sit out.
        return not must_wait and (bool(listed) or len(self._queue) < len(self.partitions))

    def _may_fetch_ahead(self, partition: P) -> bool:
        """Return whether a partition may fetch again before its records are synced.

        Such a fetch also tells the leader up to which offset the records are safely stored. That
        offset must never decrease, or the leader would conclude that records were lost. It can
        decrease with `durability=replicated`, when a transactional batch suddenly requires a sync.
        """
        return partition.may_fetch_ahead and partition.reported_offset <= partition.stored_offset()

    def _unstored_ms(self, now_ms: int) -> int:
        """Return the longest time that a partition has been syncing while it fetches, or -1."""
        if not self._syncing_since_ms:
            return -1
        return now_ms - next(iter(self._syncing_since_ms.values()))


def is_answer(response: FetchPartitionResponse) -> bool:
    """Return whether a partition's fetch response has records, an error or a diverging epoch.

    After such a response, a follower must send the partition's fetch offset again.
    """
    return bool(
        len(response.records) or response.error_code or response.diverging_epoch is not None
    )
