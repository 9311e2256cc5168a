"""Short programs for what random requests do not reach: timers, the cleaner, large requests."""

from typing import Any

from .batches import FLAWS, GZIP, Batch, decoded
from .data_requests import EARLIEST, end_of
from .draft import WAIT_MS, Draft, new_topic
from .readers import LAST, READERS
from .steps import INT32_MAX, PAST_MS, READ
from .transaction_requests import TIMEOUT_MS, producer

PARTITION = ("@b", 0)
REPLACED = b"replaced"


def _produce(d: Draft, batch: Batch, **options: Any) -> None:
    fields = {
        "transactional_id": "@p" if batch.is_transactional else None,
        "acks": -1,
        "timeout_ms": WAIT_MS,
        "topic_data": [{"name": "@b", "partition_data": [{"index": 0, "records": batch}]}],
    }
    d.add("Produce", fields, d.randint(7, 11), **options)


def _one(key: bytes, value: Any, timestamp: int | None = None, **options: Any) -> Batch:
    return Batch(PARTITION, [(timestamp, key, value, [])], **options)


def _fetch(d: Draft, offset: Any, **options: Any) -> None:
    entry = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": INT32_MAX}
    fields = {"isolation_level": 1, "topics": [{"topic": "@b", "partitions": [entry]}]}
    d.add("Fetch", fields, 12, **options)


def _search(d: Draft, timestamp: int, **options: Any) -> None:
    topics = [{"name": "@b", "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
    d.add("ListOffsets", {"replica_id": -1, "topics": topics}, d.randint(1, 9), **options)


def _read(d: Draft, note: str) -> None:
    for client in READERS:
        isolation = "read_committed" if d.chance(0.8) else "read_uncommitted"
        d.add(READ, {"client": client, "topic": "@b", "isolation": isolation}, 0, note=note)


def _start_producer(d: Draft, timeout_ms: int = TIMEOUT_MS) -> None:
    fields = {"transactional_id": "@p", "transaction_timeout_ms": timeout_ms}
    d.add("InitProducerId", fields, actor="p")


def _begin(d: Draft) -> None:
    fields = producer("p") | {"topics": [{"name": "@b", "partitions": [0]}]}
    d.add("AddPartitionsToTxn", {f"v3_and_below_{k}": v for k, v in fields.items()}, 3)


def _is_compacted(response: Any) -> bool:
    batches = decoded(bytes(response.responses[0].partitions[0].records or b""), {}).values()
    return all(record[3] != REPLACED for each in batches for record in each["content"])


def compaction(d: Draft) -> None:
    """Compact records, tombstones and transactions until nothing more can expire."""
    values = {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
    values["segment.bytes"] = 1 << 20
    d.create({"@b": values | {"delete.retention.ms": d.pick(0, 0, 0, 1 << 62)}})
    _start_producer(d)
    for number in range(8):
        if number % 2:  # the cleaner cannot merge all segments, so some end with a marker
            _produce(d, _one(b"large %d" % number, 600_000))
        records = [(None, b"%d" % d.randrange(6), d.pick(None, b"v", b"w"), []) for _ in range(3)]
        batch = Batch(PARTITION, records, d.randrange(5))
        if d.chance(0.6):
            batch.producer, batch.is_transactional = "p", True
            _begin(d)
        _produce(d, batch)
        if batch.is_transactional:
            # After version 5, Kafka can keep an empty marker, on which the Python clients fail.
            d.add("EndTxn", producer("p") | {"committed": d.chance(0.7)}, d.randrange(5))
    for turn in range(4):
        for key, value in ((b"turn", REPLACED), (b"turn", b"new"), (b"end %d" % turn, b"")):
            _produce(d, _one(key, LAST if key == b"end 3" else value))
        _fetch(d, end_of(*PARTITION, -3), until=_is_compacted, is_compared=False)
    _read(d, "after compaction")


def retention(d: Draft) -> None:
    """Let old segments expire, and keep the segment with a new record."""
    d.create({"@b": {"segment.ms": 1, "retention.ms": -1}})
    count = d.randint(1, 4)
    for number in range(count):
        _produce(d, _one(b"old", b"v", PAST_MS + 10 * number))
    _produce(d, Batch(PARTITION, [(None, b"new", b"v", []), (PAST_MS, b"old", LAST, [])]))
    change = {"name": "retention.ms", "value": "3000000"}
    topic = {"resource_type": 2, "resource_name": "@b", "configs": [change]}
    d.add("IncrementalAlterConfigs", {"resources": [topic]})
    _search(d, EARLIEST, until=lambda response: response.topics[0].partitions[0].offset >= count)
    _fetch(d, count - 1)
    _read(d, "after retention")
    topics = [{"name": "@b", "partitions": [{"partition_index": 0, "offset": -1}]}]
    d.add("DeleteRecords", {"topics": topics, "timeout_ms": WAIT_MS})
    _search(d, EARLIEST)
    _fetch(d, end_of(*PARTITION))


def invalid_batch(d: Draft) -> None:
    d.create({"@b": {}})
    for number, flaw in enumerate(d.sample(FLAWS, len(FLAWS))):
        timestamp = PAST_MS + number + 1
        records = [(each, b"k", b"value", []) for each in (PAST_MS, timestamp)]
        _produce(d, Batch(PARTITION, records, d.randrange(5), flaw=flaw), note=flaw)
        _search(d, timestamp, note=flaw)


def large_request(d: Draft) -> None:
    d.create({"@b": {"max.message.bytes": 5_000_000, "cleanup.policy": "compact"}})
    if d.chance():
        _produce(d, _one(b"k", 3_000_000), is_first=True, note="large first request")
    else:
        _produce(d, _one(b"k", 34_000_000, codec=GZIP), note="large compressed record")


def short_timeout(d: Draft) -> None:
    """Create or delete more topics than the timeout allows. The work must continue."""
    names = [f"@{number}" for number in range(12)]
    is_creating = d.chance()
    if is_creating:
        api, fields = "CreateTopics", {"topics": [new_topic(each) for each in names]}
    else:
        d.create({name: {} for name in names})
        api, fields = "DeleteTopics", {"topic_names": names}
    d.add(api, fields | {"timeout_ms": 5}, d.randint(2, 5), is_compared=False)
    d.look_up(
        names,
        until=lambda response: all(
            (not each.error_code) == is_creating for each in response.topics
        ),
        note=f"{api} with a short timeout",
    )


def expiry(d: Draft) -> None:
    """Let the session of a member and a transaction time out."""
    d.create({"@b": {}})
    join = {"group_id": "@g", "session_timeout_ms": d.pick(10, 50), "protocol_type": "other"}
    join |= {"rebalance_timeout_ms": WAIT_MS, "protocols": [{"name": "range", "metadata": b""}]}
    d.add("JoinGroup", join, d.randrange(4), actor="g1")
    d.add("DescribeGroups", {"groups": ["@g"]}, until=lambda r: r.groups[0].group_state == "Empty")
    for api in ("Heartbeat", "SyncGroup", "LeaveGroup"):
        d.add_random(api, "g1")
    _start_producer(d, d.pick(1, 50))
    _begin(d)
    d.add(
        "DescribeTransactions",
        {"transactional_ids": ["@p"]},
        until=lambda r: r.transaction_states[0].transaction_state == "CompleteAbort",
    )
    _produce(d, _one(b"k", b"late", producer="p", is_transactional=True), note="after timeout")
    d.add("EndTxn", producer("p") | {"committed": d.chance()}, note="after timeout")
    _fetch(d, 0)
    again = producer("p") | {"transaction_timeout_ms": TIMEOUT_MS}
    d.add("InitProducerId", again, actor="p", note="after timeout")


STORIES = [compaction, invalid_batch, large_request, short_timeout, retention, expiry]
