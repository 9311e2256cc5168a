"""Random requests of idempotent and transactional producers."""

from .draft import Draft, request
from .group_requests import GROUPS, MEMBERS, member, offsets
from .steps import HOUR_MS, INT64_MAX, UNKNOWN_PRODUCER, Learned, Step

PRODUCERS = ["p", "q"]
TIMEOUT_MS = 900_000


def producer(actor: str) -> dict:
    return {
        "transactional_id": f"@{actor}",
        "producer_id": Learned("producer_id", actor, UNKNOWN_PRODUCER),
        "producer_epoch": Learned("producer_epoch", actor, 0),
    }


def _sender(d: Draft, step: Step) -> dict:
    if step.actor == "client":
        step.actor = d.choice(PRODUCERS)
    fields = producer(step.actor)
    return fields | d.mostly(
        {},
        {"transactional_id": d.pick("@nobody", "")},
        {"producer_id": UNKNOWN_PRODUCER},
        {"producer_epoch": fields["producer_epoch"]._replace(delta=-1)},
        {"producer_epoch": 999},
    )


@request("InitProducerId", records=1, transactions=3)
def init_producer_id(d: Draft, step: Step) -> dict:
    fields = _sender(d, step)
    if d.chance():
        fields |= {"producer_id": -1, "producer_epoch": d.mostly(-1, 0)}
    elif d.subject == "transactions" and fields != producer(step.actor):
        # With a wrong epoch, Kafka would abort the open transaction before it refuses the request.
        d.steps.insert(-1, Step("EndTxn", 3, producer(step.actor)))
    return fields | {
        "transactional_id": d.mostly(f"@{step.actor}", "") if d.subject == "transactions" else None,
        "transaction_timeout_ms": d.mostly(TIMEOUT_MS, TIMEOUT_MS + 1, 0, -1),
    }


@request("AddPartitionsToTxn", transactions=12)
def add_partitions_to_txn(d: Draft, step: Step) -> dict:
    fields = _sender(d, step) | {"topics": d.partitions("name", "partitions")}
    if step.version >= 4:
        return {"transactions": [fields | {"verify_only": d.chance(0.3)}]}
    return {f"v3_and_below_{name}": value for name, value in fields.items()}


@request("AddOffsetsToTxn", transactions=6)
def add_offsets_to_txn(d: Draft, step: Step) -> dict:
    return _sender(d, step) | {"group_id": d.choice(GROUPS)}


@request("TxnOffsetCommit", transactions=7)
def txn_offset_commit(d: Draft, step: Step) -> dict:
    if d.chance(d.style / 2):
        step.version = d.pick(5, 6)
    group = member(d, d.choice(MEMBERS)) if d.chance(0.4) else {"group_id": d.choice(GROUPS)}
    if "generation_id" in group:
        group["generation_id_or_member_epoch"] = group.pop("generation_id")
    return _sender(d, step) | group | {"topics": offsets(d)}


@request("EndTxn", transactions=7)
def end_txn(d: Draft, step: Step) -> dict:
    if d.chance(d.style):  # some programs are mostly of version 2
        step.version = 5
        if d.chance(0.2):  # a retry, or a late request
            step.actor = d.choice(PRODUCERS)
            fields = producer(step.actor)
            epoch = fields["producer_epoch"]._replace(delta=d.pick(-1, -1, -2))
            return fields | {"producer_epoch": epoch, "committed": d.chance()}
    return _sender(d, step) | {"committed": d.chance()}


@request("WriteTxnMarkers", transactions=0.7)
def write_txn_markers(d: Draft, step: Step) -> dict:
    """End a transaction in some partitions, as `kafka-transactions abort` does."""
    marker = producer(d.choice(PRODUCERS))
    del marker["transactional_id"]
    marker["producer_epoch"] = marker["producer_epoch"]._replace(delta=d.pick(0, 0, -1))
    marker |= {"transaction_result": d.chance(), "coordinator_epoch": d.mostly(0, -1)}
    marker["transaction_version"] = d.pick(0, 1, 2, 2)
    return {"markers": [marker | {"topics": d.partitions("name", "partition_indexes")}]}


@request("DescribeTransactions", transactions=4)
def describe_transactions(d: Draft, step: Step) -> dict:
    return {"transactional_ids": d.some(["@p", "@q", "@nobody"]) + d.mostly([], [""])}


@request("ListTransactions", transactions=2)
def list_transactions(d: Draft, step: Step) -> dict:
    states = ["Ongoing", "Empty", "CompleteCommit", "CompleteAbort", "Dead", "ongoing"]
    ids = [producer(each)["producer_id"] for each in d.some(PRODUCERS)]
    return {
        "state_filters": d.some(states, 0),
        "producer_id_filters": d.mostly(ids, []),
        "transactional_id_pattern": d.mostly(d.pick(None, "@p", "@[pq]", ".*q", "p"), "", "("),
        "duration_filter": d.pick(-1, -1, HOUR_MS, d.pick(-5, INT64_MAX)),
    }
