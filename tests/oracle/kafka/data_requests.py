"""Random requests that write and read records."""

from .batches import FLAWS, Batch
from .draft import WAIT_MS, Draft, request, topic_id
from .steps import HOUR_MS, INT32_MAX, INT64_MAX, PAST_MS, Learned, Step
from .transaction_requests import PRODUCERS

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED = -1, -2, -3, -4, -5
PENDING_UPLOAD = -6
CONSUMER, DEBUGGING_CONSUMER = -1, -2


def end_of(topic: str, number: int, delta: int = 0) -> Learned:
    return Learned("end", (topic, number), 0, delta)


def _record(d: Draft, has_headers: bool) -> tuple:
    timestamp = PAST_MS + d.randrange(1000)
    if d.chance(0.3) and not d.has_clock_times:
        timestamp = d.mostly(timestamp, 0, 1, PAST_MS + 1000 * HOUR_MS)
    key = d.mostly(d.pick(b"k", b"key"), None, b"")
    value = d.mostly(d.randbytes(d.randrange(1, 9)), None, b"", 64, 3000)
    headers = d.mostly([], [("h", b"v")], [("", None), ("é", b""), ("é", b"2")])
    return timestamp, key, value, headers if has_headers else []


@request("Produce", records=30, transactions=14, topics=4)
def produce(d: Draft, step: Step) -> dict:
    is_transactional = d.subject == "transactions" and d.chance(0.8)
    if is_transactional and step.version < 3:
        step.version = 7
    if is_transactional and 12 in d.versions["Produce"] and d.chance(d.style / 2):
        step.version = d.pick(12, 13)
    if is_transactional or (d.subject != "transactions" and step.version >= 3 and d.chance(0.4)):
        step.actor = d.choice(PRODUCERS)
    acks = d.mostly(d.pick(1, -1), 0, 0, 0, 2, -2)
    epoch_delta = d.mostly(0, 0, -1, -1, 0 if is_transactional else 1)

    def entry(topic: str, number: int) -> dict:
        records = [_record(d, step.version >= 3) for _ in range(d.randint(1, 3))]
        batch = Batch((topic, number), records, d.pick(0, 0, 0, 1, 2, 3))
        if d.is_old:  # aiokafka cannot read LZ4 in the oldest format
            batch.magic, batch.codec = min(step.version // 2, 2), d.pick(0, 0, 1, 2)
        elif d.chance(0.1) and d.style < 0.5 and (acks or step.version >= 7):
            batch.codec = 4
        if step.actor != "client":
            batch.producer, batch.is_transactional = step.actor, is_transactional
            batch.epoch_delta = epoch_delta
            # After an old sequence outside a transaction, Kafka refuses the right one too.
            old = [] if is_transactional else [-len(records), -len(records), -9]
            batch.sequence_delta = d.mostly(0, 1, *old)
        return {"index": number, "records": batch}

    topics = d.partitions("name", "partition_data", entry)
    if step.actor == "client" and step.version >= 3 and d.chance(0.15):
        batch = topics[0]["partition_data"][0]["records"]
        acks = acks if acks in (1, -1) else 1
        batch.records = [(PAST_MS + d.randrange(1000), b"k", b"v", []) for _ in batch.records]
        step.note = batch.flaw = d.choice(FLAWS)
        if batch.flaw.startswith("unknown"):  # Kafka then refuses all partitions
            del topics[1:], topics[0]["partition_data"][1:]
    return {
        "transactional_id": f"@{step.actor}" if is_transactional else None,
        "acks": acks if step.actor == "client" else d.pick(1, -1),
        "timeout_ms": d.mostly(WAIT_MS, INT32_MAX),
        "topic_data": topics,
    }


def _deletes_records(d: Draft) -> bool:
    """Such a program does not search for the largest timestamp: Kafka finds deleted records."""
    return 0.25 < d.style < 0.75


def _leader_epoch(d: Draft) -> int:
    return d.mostly(d.pick(-1, 0), 1, INT32_MAX)


@request("Fetch", records=25, transactions=12, topics=4)
def fetch(d: Draft, step: Step) -> dict:
    is_in_session = step.version >= 7 and d.subject != "topics" and d.chance(0.2)
    # Sizes differ after a conversion of old formats, and a session has its own order of partitions.
    limits = [INT32_MAX] if step.version < 4 or is_in_session else [0, 1, 100, 200, 400]

    def entry(topic: str, number: int) -> dict:
        offset = end_of(topic, number, -d.pick(0, 1, 2, 3, 5, 8))
        return {
            "partition": number,
            "current_leader_epoch": _leader_epoch(d),
            "fetch_offset": d.mostly(offset, 0, -1, end_of(topic, number, 1), INT64_MAX),
            "last_fetched_epoch": d.mostly(-1, 0, 1),
            "log_start_offset": d.mostly(-1, 0, INT64_MAX),
            "partition_max_bytes": d.choice(limits) if d.chance(0.2) else 1 << 20,
        }

    topics = d.partitions("topic", "partitions", entry, only_known=is_in_session and d.chance(0.95))
    fields = {
        "max_wait_ms": d.mostly(0, -1, 1, 10),
        "min_bytes": d.mostly(1, 0, -1, INT32_MAX),
        "max_bytes": d.choice(limits) if d.chance(0.15) else INT32_MAX,
        "isolation_level": d.pick(0, 1),
        "topics": [each | {"topic_id": topic_id(each["topic"])} for each in topics],
        "rack_id": d.mostly("", "rack"),
    }
    if not is_in_session and step.version < 15:
        fields["replica_id"] = d.mostly(CONSUMER, DEBUGGING_CONSUMER)
    if is_in_session:
        step.actor = step.note = "session"
        step.user = "%a" if d.is_secure and d.style < 0.2 else ""
        step.version = 7 + int(d.style * 1000) % 12
        epoch = Learned("session_epoch", "session", 0)
        fields["session_id"] = Learned("session_id", "session", 0)
        fields["session_epoch"] = d.pick(epoch, epoch, d.mostly(epoch, 999, -1), 0)
        if step.user:  # every change of ACLs, also by another program, ends this session
            fields["session_epoch"] = 0
        if len(topics) > 1 and d.chance():
            name = fields["topics"].pop()["topic"]
            forgotten = {"topic": name, "topic_id": topic_id(name), "partitions": [0]}
            fields["forgotten_topics_data"] = [forgotten] * d.pick(0, 1)
    return fields


@request("ListOffsets", records=14, transactions=6, topics=3)
def list_offsets(d: Draft, step: Step) -> dict:
    times = [LATEST, EARLIEST, INT64_MAX]
    if step.version:  # version 0 searches by the times of files
        times += [PAST_MS + d.randrange(1000), d.pick(0, PAST_MS + 990, PAST_MS + 2000, INT64_MAX)]
        times += [d.pick(EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD, -9)]
        times += [] if d.has_clock_times or _deletes_records(d) else [MAX_TIMESTAMP]

    def entry(_topic: str, number: int) -> dict:
        found = {"partition_index": number, "timestamp": d.choice(times)}
        found["max_num_offsets"] = d.pick(1, 1, 1, 0, 5)
        return found | {"current_leader_epoch": _leader_epoch(d)}

    return {
        "replica_id": d.mostly(CONSUMER, DEBUGGING_CONSUMER),
        "isolation_level": d.pick(0, 1),
        "topics": d.partitions("name", "partitions", entry),
        "timeout_ms": d.mostly(WAIT_MS, 0, -1),
    }


@request("OffsetForLeaderEpoch", records=4, topics=2)
def offset_for_leader_epoch(d: Draft, step: Step) -> dict:
    def entry(_topic: str, number: int) -> dict:
        found = {"partition": number, "leader_epoch": d.pick(-1, 0, 0, 1)}
        return found | {"current_leader_epoch": _leader_epoch(d)}

    topics = d.partitions("topic", "partitions", entry)
    return {"replica_id": d.pick(CONSUMER, DEBUGGING_CONSUMER), "topics": topics}


@request("DeleteRecords", records=1.5)
def delete_records(d: Draft, step: Step) -> dict:
    def entry(topic: str, number: int) -> dict:
        # A record remains: a timer would replace a segment without records.
        offset = end_of(topic, number, -d.pick(1, 4, 12)) if _deletes_records(d) else 0
        return {"partition_index": number, "offset": d.mostly(offset, 0, -2, INT64_MAX)}

    return {"topics": d.partitions("name", "partitions", entry), "timeout_ms": WAIT_MS}


@request("DescribeProducers", records=2, transactions=4)
def describe_producers(d: Draft, step: Step) -> dict:
    return {"topics": d.partitions("name", "partition_indexes")}
