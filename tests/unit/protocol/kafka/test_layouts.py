"""Every API in every announced version, against Kafka's own definitions of its messages.

Each value occurs once in a message, so that a misplaced, missing or invented field shows.
"""

import re
from collections.abc import Container
from itertools import count
from types import NoneType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import pytest

from duolog_protocol.broker.catalog import ALL_APIS as NATIVE
from duolog_protocol.broker.declaration import Uuid
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec
from duolog_protocol.kafka.layouts import KAFKA_APIS

from .oracle import (
    MESSAGES,
    Codec,
    api_versions,
    is_flexible,
    leaves,
    names,
    sample_request,
    topic_id_text,
)

EVERY = [
    pytest.param(key, version, id=f"{layout.name}-{version}")
    for key, layout in KAFKA_APIS.items()
    for version in range(layout.min_version, layout.max_version + 1)
]
ACL_NAMES = {f"{name}_filter": name for name in NATIVE[29].request.cls._fields}
SHARE_NAMES = {
    "acknowledge_types": "types",
    "acquisition_lock_timeout_ms": "lock_duration_ms",
    "assignor_name": "assignor",
    "group_ids": "groups",
    "group_state": "state",
    "partition_index": "partition",
    "share_acquire_mode": "acquire_mode",
    "share_session_epoch": "session_epoch",
    "subscribed_topic_names": "subscribed_topics",
    "topic_name": "topic",
}
NATIVE_NAMES = {
    0: {"name": "topic", "topic_id": "topic", "index": "partition"},
    1: {"partition_index": "partition", "epoch": "leader_epoch", "topic_id": "topic"},
    2: {
        "name": "topic",
        "partition_index": "partition",
        "timestamp": "timestamp_ms",
        "old_style_offsets": "offset",
    },
    3: {"partition_index": "partition", "replica_nodes": "replicas", "isr_nodes": "isr"},
    8: {
        "topic_id": "topic",
        "name": "topic",
        "partition_index": "partition",
        "committed_offset": "offset",
        "committed_leader_epoch": "leader_epoch",
        "committed_metadata": "metadata",
        "retention_time_ms": "retention_ms",
        "generation_id_or_member_epoch": "generation_id",
    },
    9: {
        "topic_id": "topic",
        "name": "topic",
        "partition_index": "partition",
        "partition_indexes": "partition",
        "committed_offset": "offset",
        "committed_leader_epoch": "leader_epoch",
    },
    10: {"coordinator_keys": "keys"},
    15: {
        "group_state": "state",
        "protocol_data": "protocol_name",
        "member_metadata": "metadata",
        "member_assignment": "assignment",
    },
    16: {"states_filter": "states", "types_filter": "types", "group_state": "state"},
    19: {"partition_index": "partition", "broker_ids": "replicas"},
    20: {"topic_names": "names"},
    21: {"name": "topic", "partition_index": "partition"},
    24: {
        "name": "topic",
        "partitions": "partition",
        "partition_index": "partition",
        "partition_error_code": "error_code",
        **{f"v3_and_below_{name}": name for name in ("transactional_id", "producer_id")},
        "v3_and_below_producer_epoch": "producer_epoch",
    },
    26: {"committed": "is_committed"},
    27: {
        "name": "topic",
        "partition_index": "partition",
        "partition_indexes": "partition",
        "transaction_version": "transaction_versions",
        "transaction_result": "is_committed",
    },
    28: {
        "topic_id": "topic",
        "generation_id_or_member_epoch": "generation_id",
        "name": "topic",
        "partition_index": "partition",
        "committed_offset": "offset",
        "committed_leader_epoch": "leader_epoch",
        "committed_metadata": "metadata",
    },
    29: ACL_NAMES,
    30: {"resource_pattern_type": "pattern_type"},
    31: ACL_NAMES,
    32: {
        "resource_name": "name",
        "configuration_keys": "keys",
        "config_source": "source",
        "read_only": "is_read_only",
    },
    33: {"resource_name": "name"},
    35: {
        "name": "topic",
        "partition_index": "partition",
        "partitions": "partition",
        "log_dir": "path",
        "partition_size": "size_bytes",
        "is_future_key": "is_future",
    },
    36: {"auth_bytes": "token"},
    37: {"name": "topic", "count": "partition_count", "broker_ids": "replicas"},
    42: {"groups_names": "groups"},
    43: {"partitions": "partition", "partition_id": "partition"},
    44: {"resource_name": "name", "config_operation": "operation"},
    45: {"name": "topic", "partition_index": "partition"},
    46: {"name": "topic", "partition_index": "partition", "partition_indexes": "partition"},
    61: {
        "name": "topic",
        "partition_index": "partition",
        "partition_indexes": "partition",
        "last_timestamp": "last_timestamp_ms",
        "current_txn_start_offset": "transaction_start_offset",
    },
    65: {
        "transaction_state": "state",
        "transaction_timeout_ms": "timeout_ms",
        "transaction_start_time_ms": "start_time_ms",
        "partitions": "partition",
    },
    66: {
        "state_filters": "states",
        "producer_id_filters": "producer_ids",
        "transactional_id_pattern": "id_pattern",
        "duration_filter": "min_duration_ms",
        "transaction_state": "state",
        "unknown_state_filters": "unknown_states",
    },
    47: {"name": "topic", "partition_index": "partition"},
    **dict.fromkeys((76, 77, 78, 79, 90, 91, 92), SHARE_NAMES),
}
"""By API: native names of fields that Kafka names otherwise, not only in another spelling."""
REQUEST_NAMES = {
    1: {"partitions": "partition"},
    3: {"name": "topics", "topic_id": "topics"},
    10: {"key": "keys"},
    20: {"name": "names", "topic_id": "names"},
}
"""As `NATIVE_NAMES`, for requests only."""
UNUSED = re.compile(
    "ClusterId|NodeId|TimeoutMs|.*HighWatermark|.*CommitTimestamp|.*ReplicaDirectoryId|.*MaxNumOffsets"
)
"""Fields of requests that no handler needs."""
ONE_ELEMENT_BELOW = {9: 8, 10: 4, 13: 3, 24: 4}
"""By API: first version whose responses hold more than one element."""
CODEC = KafkaCodec(NATIVE, lambda topic_id: f"name of {topic_id}")


def native_name(key: int, path: str, renamed: dict[str, str] | None = None) -> str:
    name = re.sub("(?<!^)(?=[A-Z])", "_", path.rpartition(".")[2]).lower()
    return (NATIVE_NAMES.get(key, {}) | (renamed or {})).get(name, name)


def native_value(value: Any, native_values: Container[Any]) -> Any:
    """A UUID of Kafka is text in a `Uuid` field of the native message, and else a topic's name."""
    if type(value) is not bytes or len(value) != 16 or value in native_values:
        return value
    text = topic_id_text(value)
    return text if text in native_values else f"name of {text}"


def sample_call(key: int, version: int) -> tuple[dict[str, Any], KafkaCall]:
    body = sample_request(key, version)
    if "ClientSoftwareName" in body:
        body |= {"ClientSoftwareName": "name", "ClientSoftwareVersion": "1.2"}
    frame = Codec(key, version).request(5, "me", body)
    call = CODEC.read((b"before" + frame + b"after", 6, 6 + len(frame)))
    assert isinstance(call, KafkaCall)
    return body, call


def sample_response(kind: Any, values: count[int], elements: int, name: str = "") -> Any:
    """A message of a class, each value of which occurs once."""
    if get_origin(kind) is Annotated:
        if Uuid.__metadata__[0] in kind.__metadata__:
            return topic_id_text(next(values).to_bytes(16, "big"))
        kind = kind.__origin__
    inner = [each for each in get_args(kind) if each not in (NoneType, ...)]
    if get_origin(kind) in (tuple, list):
        return get_origin(kind)(
            sample_response(inner[0], values, elements, name) for _ in range(elements)
        )
    if inner:
        return sample_response(inner[0], values, elements, name)
    if hasattr(kind, "_fields"):
        hints = get_type_hints(kind, include_extras=True)
        return kind._make(
            sample_response(hints[each], values, elements, each) for each in kind._fields
        )
    if kind is bool:
        return True
    value = next(values)
    if name == "member_type":  # one byte, late in a large message
        return -(value % 127) - 2
    return f"text {value}" if kind is str else b"data %d" % value if kind is bytes else value


def with_topics_of(response: Any, request: Any) -> Any:
    """Only the topics of a request have ids."""
    pairs = zip(response.partitions, request.partitions, strict=False)
    return response._replace(partitions=tuple(p._replace(topic=q.topic) for p, q in pairs))


def response_for(call: KafkaCall, key: int, version: int) -> Any:
    """A sample response that fits the request, as far as its version can express it."""
    elements = 1 if version < ONE_ELEMENT_BELOW.get(key, 0) else 2
    if key == 0:
        elements = len(call.message.partitions)
    message = sample_response(NATIVE[call.key].response.cls, count(20), elements)
    if key == 0:
        asked = zip(message.partitions, call.message.partitions, strict=True)
        return message._replace(
            partitions=tuple(p._replace(topic=q.topic, partition=q.partition) for p, q in asked)
        )
    if key == 1:
        topics = [each.topic for each in call.message.partitions]
        changes = {"records": b""} if version < 4 else {}  # before version 4, they are converted
        answered = zip(message.partitions, topics, strict=False)
        return message._replace(
            partitions=tuple(p._replace(topic=t, **changes) for p, t in answered)
        )
    if key == 2:
        return message._replace(gaps=())  # only our own protocol has them
    if version >= {8: 10, 28: 6}.get(key, 99):
        return with_topics_of(message, call.message)
    if key == 9 and version >= 10:
        groups = zip(message.groups, call.message.groups, strict=True)
        return message._replace(groups=tuple(with_topics_of(*each) for each in groups))
    if key == 3:
        indexed = [each._replace(topic_index=i) for i, each in enumerate(message.partitions)]
        return message._replace(partitions=indexed)
    if key == 9 and version < 2:
        return message._replace(groups=(message.groups[0]._replace(error_code=0),))
    if key == 13 and version < 3:
        return message._replace(members=())
    if key == 57 and version >= 2:
        return message._replace(results=())
    if key == 19:
        topics = tuple(each._replace(error_code=0) for each in message.topics)
        return message._replace(topics=topics)
    if key == 32 and version == 0:
        plain = [
            each._replace(configs=tuple(config._replace(synonyms=()) for config in each.configs))
            for each in message.resources
        ]
        return message._replace(resources=tuple(plain))
    if version < {24: 4, 35: 3, 43: 1}.get(key, 0):
        return message._replace(error_code=0)
    return message


@pytest.mark.parametrize(("key", "version"), EVERY)
def test_versions_and_flexibility_are_those_of_kafka(key: int, version: int) -> None:
    assert version in api_versions(key)
    assert (version >= KAFKA_APIS[key].flexible_from) == is_flexible(key, version)


@pytest.mark.parametrize(("key", "version"), EVERY)
def test_a_request_arrives_with_every_value_in_its_field(key: int, version: int) -> None:
    body, call = sample_call(key, version)
    assert call.client_id == "me"
    received = {value: path.rpartition(".")[2] for path, value in leaves(call.message)}
    if key in (29, 30, 31) and version == 0:
        assert received.pop(3) == "pattern_type", "literal"
    for path, sent in leaves(body):
        if sent is None or sent == bytes(16):
            continue
        value = native_value(sent, received)
        if path == "SessionEpoch":  # its sample is 0, which can also be another field's default
            assert call.message.session_epoch == sent
        elif value in received and value is not True:
            assert received[value] == native_name(key, path, REQUEST_NAMES.get(key))
        else:
            assert value is True or UNUSED.fullmatch(path), (path, value)


@pytest.mark.parametrize(("key", "version"), [each for each in EVERY if each.values[0] != 18])
def test_a_response_leaves_with_every_value_in_its_field(key: int, version: int) -> None:
    _, call = sample_call(key, version)
    message = response_for(call, key, version)
    correlation_id, body = Codec(key, version).response(b"".join(CODEC.response(call, message)))
    assert correlation_id == 5

    in_version = {native_name(key, name) for name in names(MESSAGES[key]["response"], version)}
    expected = {
        (name, value)
        for path, value in leaves(message)
        if (name := path.rpartition(".")[2]) in in_version
    }
    sampled = {value for _, value in expected}
    found = {("error_code", 0)}
    for path, value in leaves(body):
        found.add((native_name(key, path), native_value(value, sampled)))
    assert expected <= found
    added = {name for name, _ in found - expected}
    assert added <= {
        "throttle_time_ms",
        "error_code",
        "is_default",
        *{35: ["is_cordoned"], 42: ["error_message"], 60: ["is_fenced"]}.get(key, ()),
        *["allow_replication_factor_change"] * (key == 45),
        "topic_authorized_operations",
        "cluster_authorized_operations",
        "authorized_operations",
    }


@pytest.mark.parametrize(("key", "version"), EVERY)
def test_an_error_response_has_the_code_where_clients_look(key: int, version: int) -> None:
    _, call = sample_call(key, version)
    pieces = CODEC.error(call, KafkaErrorCode.POLICY_VIOLATION, "not allowed")
    _, body = Codec(key, version).response(b"".join(pieces))
    codes = {value for path, value in leaves(body) if path.endswith("ErrorCode")}
    if key == 35 and version < 3:
        assert body["Results"] == [], "these versions have no place for it"
    else:
        assert KafkaErrorCode.POLICY_VIOLATION in codes


@pytest.mark.parametrize(("key", "first_version"), [(22, 4), (24, 2), (25, 2), (26, 2)])
def test_old_producers_are_fenced_with_an_error_that_they_know(
    key: int, first_version: int
) -> None:
    fenced, old = KafkaErrorCode.PRODUCER_FENCED, KafkaErrorCode.INVALID_PRODUCER_EPOCH
    for version, expected in ((first_version - 1, old), (first_version, fenced)):
        _, call = sample_call(key, version)
        _, body = Codec(key, version).response(b"".join(CODEC.error(call, fenced, "")))
        assert {value for path, value in leaves(body) if path.endswith("ErrorCode")} == {expected}


def test_a_described_group_with_an_error_has_no_operations() -> None:
    _, call = sample_call(15, 5)
    message = response_for(call, 15, 5)
    codes = (0, KafkaErrorCode.NOT_COORDINATOR)
    groups = tuple(message.groups[0]._replace(error_code=each) for each in codes)
    _, body = Codec(15, 5).response(b"".join(CODEC.response(call, message._replace(groups=groups))))
    assert [each["AuthorizedOperations"] > 0 for each in body["Groups"]] == [True, False]
