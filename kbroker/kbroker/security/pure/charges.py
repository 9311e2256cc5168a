"""Counts each authorized request against the quotas of its client, and computes its throttle time.

This module stores the throttle time in the field `throttle_ms` of the request's `Check` object (see
the module `check`). The response reports it to the client as `throttle_time_ms`.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from duolog_protocol.broker.admin_messages import CREATE_PARTITIONS
from duolog_protocol.broker.broker_messages import (
    CREATE_TOPICS,
    DELETE_TOPICS,
    FETCH,
    METADATA,
    PRODUCE,
    FetchRequest,
    FetchResponse,
    MetadataRequest,
    MetadataResponse,
    ProduceRequest,
)
from duolog_protocol.broker.share_messages import SHARE_FETCH, ShareFetchRequest, ShareFetchResponse
from duolog_protocol.error_codes import KafkaErrorCode

from .check import NATIVE, Check, Problem, name_of
from .quotas import FETCH_RATE, MUTATION_RATE, PRODUCE_RATE, Bucket, Quotas
from .share_permissions import Restricted, unrestricted

Now = Callable[[], int]
_FIRST_STRICT_VERSION: Final = {
    CREATE_TOPICS.key: 6,
    DELETE_TOPICS.key: 5,
    CREATE_PARTITIONS.key: 3,
}
"""Kafka's versions whose clients retry THROTTLING_QUOTA_EXCEEDED. Others are only delayed."""


def charge[Q: NamedTuple](check: Check[Q], quotas: Quotas, client_id: str, now_ms: Now) -> bool:
    """Charge a request now, or register an edit that charges its response.

    Returns whether a quota applies to the request.
    """
    is_follower = isinstance(check.request, FetchRequest) and check.request.replica_id >= 0
    if check.key not in _CHARGES or is_follower:
        return False
    quota, step = _CHARGES[check.key]
    bucket = quotas.of_client(quota, check.rights.user, client_id)
    if bucket is None:
        return False
    # A broker that creates a topic for a client sends no client id, and does not retry.
    if step is _mutations and check.version == NATIVE and client_id:
        _mutations(check, bucket, now_ms, is_strict=True)
    else:
        step(check, bucket, now_ms)
    return True


def _produce(check: Check[ProduceRequest], bucket: Bucket, now_ms: Now) -> None:
    size_bytes = sum([len(each.records) for each in check.request.partitions])
    check.throttle_ms = bucket.take(size_bytes, now_ms())


def _fetch(check: Check[FetchRequest], bucket: Bucket, now_ms: Now) -> None:
    def charged(response: FetchResponse) -> FetchResponse:
        size_bytes = sum([len(each.records) for each in response.partitions])
        check.throttle_ms = bucket.take(size_bytes, now_ms())
        return response

    request, limit = check.request, int(bucket.burst)
    check.edits.append(charged)
    if request.max_bytes > limit:  # a larger response would cause a long pause
        min_bytes = min(request.min_bytes, limit)
        check.request = request._replace(max_bytes=limit, min_bytes=min_bytes)


def _share_fetch(
    check: Check[ShareFetchRequest | Restricted[ShareFetchRequest]], bucket: Bucket, now_ms: Now
) -> None:
    def charged(response: ShareFetchResponse) -> ShareFetchResponse:
        size_bytes = sum([len(x.records) for each in response.topics for x in each.partitions])
        check.throttle_ms = bucket.take(size_bytes, now_ms())
        return response

    request, may_read = unrestricted(check.request)
    check.edits.append(charged)
    max_bytes = min(request.max_bytes, int(bucket.burst))
    check.request = Restricted(request._replace(max_bytes=max_bytes), may_read)


def _first_use(check: Check[MetadataRequest], bucket: Bucket, now_ms: Now) -> None:
    def charged(response: MetadataResponse) -> MetadataResponse:
        if created := sum(map(count_of, missing)):
            check.throttle_ms = bucket.take(created, now_ms())
        return response

    count_of = check.topics.partition_count
    missing = {name for name in check.request.topics or () if not count_of(name)}
    if check.request.allow_auto_topic_creation:
        check.edits.append(charged)


def _mutations[Q: NamedTuple](
    check: Check[Q], bucket: Bucket, now_ms: Now, *, is_strict: bool = False
) -> None:
    """Charge each partition that is created or deleted. A refused change costs nothing."""
    is_strict |= check.version >= _FIRST_STRICT_VERSION[check.key]
    costs: Counter[str] = Counter()

    def problem_of(topic: Any) -> Problem | None:
        cost = _partitions_changed(check, topic)
        if cost and is_strict and bucket.take(0, now_ms()):
            code = int(KafkaErrorCode.THROTTLING_QUOTA_EXCEEDED)
            return code, "The throttling quota has been exceeded."
        costs[name_of(topic)] += cost
        bucket.take(cost, now_ms())
        return None

    def refund(results: Any) -> Any:
        continued = (0, KafkaErrorCode.REQUEST_TIMED_OUT)
        failed = [costs.pop(each[0], 0) for each in results if each.error_code not in continued]
        check.throttle_ms = bucket.take(-sum(failed), now_ms())
        return results

    if not getattr(check.request, "validate_only", False):
        check.remove("names" if check.key == DELETE_TOPICS.key else "topics", problem_of, "topics")
        check.edit("topics", refund)
        check.on_refused = lambda: bucket.take(-costs.total(), now_ms())


def _partitions_changed[Q: NamedTuple](check: Check[Q], topic: Any) -> int:
    existing = check.topics.partition_count(name_of(topic))
    if check.key == DELETE_TOPICS.key:
        return existing
    if check.key == CREATE_PARTITIONS.key:
        return max(int(topic.partition_count) - existing, 0) if existing else 0
    wanted: int = len(topic.assignments) or max(topic.num_partitions, 0)
    return 0 if existing else wanted or check.topics.default_partition_count


_CHARGES: Final[dict[int, tuple[str, Callable[[Check[Any], Bucket, Now], None]]]] = {
    PRODUCE.key: (PRODUCE_RATE, _produce),
    FETCH.key: (FETCH_RATE, _fetch),
    SHARE_FETCH.key: (FETCH_RATE, _share_fetch),
    METADATA.key: (MUTATION_RATE, _first_use),
    **dict.fromkeys(_FIRST_STRICT_VERSION, (MUTATION_RATE, _mutations)),
}
