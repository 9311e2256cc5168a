"""The codec as kbroker uses it: calls, responses, refusals."""

import struct
from typing import Any

import pytest

from duolog_protocol.batches.batch_headers import CorruptBatchError
from duolog_protocol.batches.compression import Codec as Compression
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.batches.records import BatchBuilder, stamp
from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker import broker_messages as broker
from duolog_protocol.broker import group_messages as group
from duolog_protocol.broker import sasl_messages as sasl
from duolog_protocol.connection import ServerConnection
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import DecodeError, FrameTooLargeError
from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec
from duolog_protocol.kafka.stream import MAX_FIRST_FRAME_BYTES, new_kafka_decoder
from kbroker.produce.record_validation import check_client_records
from tests.unit.protocol.batches.batch_samples import MAGIC_0, MAGIC_1

from .codec_support import RAW_ID, TOPIC_ID, fetch_body, fetched, read, reply

GONE_ID = (8).to_bytes(16, "big")


@pytest.fixture
def codec() -> KafkaCodec:
    return KafkaCodec({*broker.BROKER_APIS, 9, 13, 1032}, {TOPIC_ID: "orders"}.get)


def test_api_versions_lists_what_is_served(codec: KafkaCodec) -> None:
    call = read(codec, 18, 3, {"ClientSoftwareName": "x", "ClientSoftwareVersion": "1"})
    body = reply(18, 3, codec.response(call, None))
    ranges = {each["ApiKey"]: (each["MinVersion"], each["MaxVersion"]) for each in body["ApiKeys"]}
    assert ranges[0] == (0, 13)
    assert ranges[3] == (0, 13)
    assert 10 not in ranges, "no handler for coordinators"


def test_an_unknown_version_of_api_versions_is_answered_in_version_0(codec: KafkaCodec) -> None:
    frame = struct.pack(">hhih", 18, 99, 11, -1) + b"whatever"
    body = reply(18, 0, codec.read((frame, 0, len(frame))))
    assert body["ErrorCode"] == KafkaErrorCode.UNSUPPORTED_VERSION
    assert {"ApiKey": 18, "MinVersion": 0, "MaxVersion": 5} in body["ApiKeys"]


@pytest.mark.parametrize(
    ("key", "version", "problem"),
    [(0, 14, "Produce request has version 14; .* 0 to 13"), (4, 0, "API 4 is not supported")],
)
def test_other_unknown_versions_close_the_connection(
    codec: KafkaCodec, key: int, version: int, problem: str
) -> None:
    frame = struct.pack(">hhih", key, version, 11, -1)
    with pytest.raises(DecodeError, match=problem):
        codec.read((frame, 0, len(frame)))


def test_fetch_by_id_reports_an_unknown_id_and_serves_the_rest(codec: KafkaCodec) -> None:
    call = read(codec, 1, 13, fetch_body({"TopicId": GONE_ID}, {"TopicId": RAW_ID}))
    gone, orders = [each.topic for each in call.message.partitions]
    assert orders == "orders"
    records = memoryview(bytes(5000))
    unknown = fetched(gone, KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION, b"")
    pieces = codec.response(call, broker.FetchResponse(0, (unknown, fetched(orders, 0, records))))
    assert any(piece is records for piece in pieces), "record batches are not copied"
    first, second = reply(1, 13, pieces)["Responses"]
    assert first["TopicId"] == GONE_ID
    assert first["Partitions"][0]["ErrorCode"] == KafkaErrorCode.UNKNOWN_TOPIC_ID
    assert second["TopicId"] == RAW_ID
    assert second["Partitions"][0]["Records"] == bytes(5000)


def test_metadata_by_id_reports_an_unknown_id(codec: KafkaCodec) -> None:
    topics = [{"TopicId": GONE_ID, "Name": None}, {"TopicId": RAW_ID, "Name": ""}]
    flags = {"AllowAutoTopicCreation": True, "IncludeTopicAuthorizedOperations": False}
    call = read(codec, 3, 12, {"Topics": topics, **flags})
    gone, orders = call.message.topics
    assert orders == "orders"
    found = [
        broker.TopicMetadata(KafkaErrorCode.INVALID_TOPIC_EXCEPTION, gone, "", False),
        broker.TopicMetadata(0, orders, TOPIC_ID, False),
    ]
    partition = broker.PartitionMetadata(1, 0, 5, 1, 0, (1,), (1,), ())
    answer = broker.MetadataResponse("c", 1, [], found, [partition])
    first, second = reply(3, 12, codec.response(call, answer))["Topics"]
    assert (first["ErrorCode"], first["Name"], first["TopicId"]) == (100, None, GONE_ID)
    assert (second["ErrorCode"], second["Name"], second["TopicId"]) == (0, "orders", RAW_ID)
    assert [each["PartitionIndex"] for each in second["Partitions"]] == [5]


def test_topics_are_deleted_by_id(codec: KafkaCodec) -> None:
    topics = [{"TopicId": each, "Name": None} for each in (RAW_ID, GONE_ID)]
    call = read(codec, 20, 6, {"Topics": topics, "TimeoutMs": 5})
    orders, gone = call.message.names
    results = (
        broker.DeleteTopicResponse(orders, TOPIC_ID, 0, None),
        broker.DeleteTopicResponse(gone, "", KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "?"),
    )
    response = reply(20, 6, codec.response(call, broker.DeleteTopicsResponse(results)))
    assert [(each["TopicId"], each["ErrorCode"]) for each in response["Responses"]] == [
        (RAW_ID, 0),
        (GONE_ID, KafkaErrorCode.UNKNOWN_TOPIC_ID),
    ]


def test_old_producers_and_consumers_get_messages_converted(codec: KafkaCodec) -> None:
    topics = [{"Name": "t", "PartitionData": [{"Index": 0, "Records": MAGIC_1 + MAGIC_1}]}]
    call = read(codec, 0, 2, {"Acks": 1, "TimeoutMs": 9, "TopicData": topics})
    batch = call.message.partitions[0].records
    assert [record.value for record in decode_records(batch)] == [b"123", b"123"]
    stored = bytearray(batch)
    stamp(stored, 2, 0)  # the consumer asks for offset 3, the second one
    message_0, message_1 = [b"\0" * 7 + b"\3" + each[8:] for each in (MAGIC_0, MAGIC_1)]
    expected = [message_0, message_0, message_1, message_1, bytes(stored)]
    for version, records in enumerate(expected):
        wanted = {"Partition": 0, "FetchOffset": 3, "PartitionMaxBytes": 100}
        body = {"ReplicaId": -1, "MaxWaitMs": 5, "MinBytes": 1, "MaxBytes": 1000}
        body |= {"IsolationLevel": 0, "Topics": [{"Topic": "t", "Partitions": [wanted]}]}
        for name, first_version in (("MaxBytes", 3), ("IsolationLevel", 4)):
            if version < first_version:
                del body[name]
        call = read(codec, 1, version, body)
        response = broker.FetchResponse(0, (fetched("t", 0, bytes(stored)),))
        answer = reply(1, version, codec.response(call, response))
        assert answer["Responses"][0]["Partitions"][0]["Records"] == records, version


def batch_of(codec: Compression) -> bytes:
    builder = BatchBuilder()
    builder.append(5, b"key", b"value")
    return builder.build(codec)


@pytest.mark.parametrize("version", [0, 3, 6, 7])
def test_only_new_producers_may_send_zstd(codec: KafkaCodec, version: int) -> None:
    sent = [batch_of(Compression.ZSTD), batch_of(Compression.GZIP)]
    data = [{"Index": index, "Records": records} for index, records in enumerate(sent)]
    body = {"Acks": 1, "TimeoutMs": 9, "TopicData": [{"Name": "t", "PartitionData": data}]}
    if version >= 3:
        body["TransactionalId"] = None
    call = read(codec, 0, version, body)
    served = [each.partition for each in call.message.partitions]
    assert served == ([1] if version < 7 else [0, 1])
    done = [broker.ProducePartitionResponse("t", n, 0, None, 8, -1, 0, -1, -1) for n in served]
    response = reply(0, version, codec.response(call, broker.ProduceResponse(tuple(done))))
    partitions = response["Responses"][0]["PartitionResponses"]
    unsupported = KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE if version < 7 else 0
    assert [each["ErrorCode"] for each in partitions] == [unsupported, 0]
    assert [each["Index"] for each in partitions] == [0, 1]


def test_a_producer_without_acknowledgements_loses_its_connection(codec: KafkaCodec) -> None:
    data = [{"Index": 0, "Records": batch_of(Compression.ZSTD)}]
    body = {"Acks": 0, "TimeoutMs": 9, "TopicData": [{"Name": "t", "PartitionData": data}]}
    with pytest.raises(DecodeError, match="zstd"):
        read(codec, 0, 5, {**body, "TransactionalId": None})


def old_fetch(codec: KafkaCodec, version: int, records: bytes) -> tuple[int, bytes]:
    """Error code and records for a consumer that reads from offset 0."""
    body = fetch_body({"Topic": "t"})
    body["Topics"][0]["Partitions"][0] = {
        "Partition": 0,
        "FetchOffset": 0,
        "PartitionMaxBytes": 1000,
        **({"LogStartOffset": 0} if version >= 5 else {}),
        **({"CurrentLeaderEpoch": -1} if version >= 9 else {}),
    }
    del body["RackId"]
    for name, first in (("SessionId", 7), ("SessionEpoch", 7), ("ForgottenTopicsData", 7)):
        if version < first:
            del body[name]
    if version < 4:
        del body["IsolationLevel"]
    call = read(codec, 1, version, body)
    response = broker.FetchResponse(0, (fetched("t", 0, records),))
    answer = reply(1, version, codec.response(call, response))
    (partition,) = answer["Responses"][0]["Partitions"]
    return partition["ErrorCode"], partition["Records"]


def test_zstd_batches_are_not_converted_to_old_messages(codec: KafkaCodec) -> None:
    plain, compressed = batch_of(Compression.NONE), batch_of(Compression.ZSTD)
    unsupported = KafkaErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert old_fetch(codec, 3, compressed + plain) == (unsupported, b"")
    code, records = old_fetch(codec, 3, plain + compressed)
    assert (code, records.count(b"value")) == (0, 1), "the batches before it are returned"
    assert old_fetch(codec, 4, compressed) == (0, compressed)


def test_the_broker_can_refuse_old_consumers_of_a_partition() -> None:
    asked: list[tuple[str, int, int]] = []

    def problem(*partition_and_version: Any) -> int:
        asked.append(partition_and_version)
        return KafkaErrorCode.UNSUPPORTED_VERSION

    codec = KafkaCodec(broker.BROKER_APIS, lambda _: None, problem)
    records = batch_of(Compression.NONE)
    for version in (3, 9):
        assert old_fetch(codec, version, records) == (KafkaErrorCode.UNSUPPORTED_VERSION, b"")
    assert old_fetch(codec, 10, records) == (0, records)
    assert asked == [("t", 0, 3), ("t", 0, 9)]


def test_damaged_old_messages_are_left_to_the_broker(codec: KafkaCodec) -> None:
    damaged = MAGIC_1[:-1] + b"4"
    topics = [{"Name": "t", "PartitionData": [{"Index": 0, "Records": damaged}]}]
    call = read(codec, 0, 2, {"Acks": 0, "TimeoutMs": 9, "TopicData": topics})
    with pytest.raises(CorruptBatchError, match="CRC"):
        check_client_records(bytearray(call.message.partitions[0].records), wall_ms=0)


def test_the_error_of_a_fetch_session_has_no_partitions(codec: KafkaCodec) -> None:
    body = fetch_body({"Topic": "t"}, SessionId=4, SessionEpoch=1)
    response = reply(1, 12, codec.error(read(codec, 1, 12, body), 70, ""))
    assert response["ErrorCode"] == KafkaErrorCode.FETCH_SESSION_ID_NOT_FOUND
    assert response["Responses"] == []


def test_produce_keeps_records_where_they_are_and_groups_the_response(codec: KafkaCodec) -> None:
    topics = [
        {"Name": name, "PartitionData": [{"Index": each, "Records": b"batch"} for each in (0, 1)]}
        for name in ("a", "b")
    ]
    body = {"TransactionalId": None, "Acks": -1, "TimeoutMs": 9, "TopicData": topics}
    call = read(codec, 0, 9, body)
    assert isinstance(call, KafkaCall)
    assert [each[:2] for each in call.message.partitions] == [
        ("a", 0),
        ("a", 1),
        ("b", 0),
        ("b", 1),
    ]
    assert type(call.message.partitions[0].records) is memoryview
    done = tuple(
        broker.ProducePartitionResponse(each.topic, each.partition, 0, None, 40, -1, 0, -1, -1)
        for each in call.message.partitions
    )
    response = reply(0, 9, codec.response(call, broker.ProduceResponse(done), throttle_time_ms=3))
    assert response["ThrottleTimeMs"] == 3
    assert [
        (topic["Name"], [each["Index"] for each in topic["PartitionResponses"]])
        for topic in response["Responses"]
    ] == [("a", [0, 1]), ("b", [0, 1])]


def test_an_error_is_reported_for_every_partition(codec: KafkaCodec) -> None:
    topics = [{"Name": "a", "PartitionData": [{"Index": 4, "Records": None}]}]
    call = read(
        codec, 0, 8, {"TransactionalId": None, "Acks": 1, "TimeoutMs": 9, "TopicData": topics}
    )
    response = reply(0, 8, codec.error(call, KafkaErrorCode.INVALID_REQUEST, "no"))
    (partition,) = response["Responses"][0]["PartitionResponses"]
    assert partition["ErrorCode"] == KafkaErrorCode.INVALID_REQUEST
    assert partition["ErrorMessage"] == "no"
    assert partition["BaseOffset"] == -1


def test_producers_get_errors_that_they_retry_while_the_broker_is_not_registered(
    codec: KafkaCodec,
) -> None:
    code = KafkaErrorCode.BROKER_NOT_AVAILABLE
    topics = [{"Name": "a", "PartitionData": [{"Index": 4, "Records": None}]}]
    call = read(
        codec, 0, 8, {"TransactionalId": None, "Acks": 1, "TimeoutMs": 9, "TopicData": topics}
    )
    refused = broker.ProducePartitionResponse("a", 4, code, "no", -1, -1, -1, -1, -1)
    for pieces in (
        codec.response(call, broker.ProduceResponse((refused,))),
        codec.error(call, code, "no"),
    ):
        (partition,) = reply(0, 8, pieces)["Responses"][0]["PartitionResponses"]
        assert partition["ErrorCode"] == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER

    body = {"TransactionalId": None, "TransactionTimeoutMs": 1}
    response = reply(22, 1, codec.error(read(codec, 22, 1, body), code, "no"))
    assert response["ErrorCode"] == KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS


def test_old_versions_report_the_error_of_a_group_where_their_clients_look(
    codec: KafkaCodec,
) -> None:
    topics = [{"Name": "t", "PartitionIndexes": [3]}]
    call = read(codec, 9, 1, {"GroupId": "g", "Topics": topics})
    failed = group.OffsetFetchGroupResponse("g", KafkaErrorCode.NOT_COORDINATOR, ())
    response = reply(9, 1, codec.response(call, group.OffsetFetchResponse((failed,))))
    (partition,) = response["Topics"][0]["Partitions"]
    assert (partition["PartitionIndex"], partition["ErrorCode"]) == (3, 16)

    call = read(codec, 13, 2, {"GroupId": "g", "MemberId": "m"})
    left = group.LeftMember("m", None, KafkaErrorCode.UNKNOWN_MEMBER_ID)
    response = reply(13, 2, codec.response(call, group.LeaveGroupResponse(0, (left,))))
    assert response["ErrorCode"] == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_the_first_version_of_describe_configs_marks_defaults(codec: KafkaCodec) -> None:
    resource = {"ResourceType": 2, "ResourceName": "t", "ConfigurationKeys": None}
    call = read(codec, 32, 0, {"Resources": [resource]})
    configs = tuple(
        admin.DescribedConfig(f"from {source.name}", "1", False, source, False, (), 3, None)
        for source in (admin.ConfigSource.TOPIC_CONFIG, admin.ConfigSource.DEFAULT_CONFIG)
    )
    described = admin.DescribedResource(0, None, 2, "t", configs)
    response = reply(32, 0, codec.response(call, admin.DescribeResourcesResponse((described,))))
    found = response["Results"][0]["Configs"]
    assert [each["IsDefault"] for each in found] == [False, True]


def test_tokens_after_the_first_version_of_the_handshake_have_no_header(
    codec: KafkaCodec,
) -> None:
    call = codec.read_token((b"..\0me\0secret", 2, 12))
    assert call.message == sasl.SaslAuthenticateRequest(b"\0me\0secret")
    accepted = sasl.SaslAuthenticateResponse(0, None, b"welcome", 0)
    assert b"".join(codec.response(call, accepted)) == b"\0\0\0\7welcome"
    assert codec.error(call, KafkaErrorCode.SASL_AUTHENTICATION_FAILED, "no") == []


def test_the_decoder_cuts_frames_however_they_arrive() -> None:
    frames = [bytes([n]) * (10 + n * n * 20_000) for n in range(4)]
    stream = b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames)
    for step in (7, 4096, len(stream)):
        decoder = new_kafka_decoder(memoryview(bytearray(64 * 1024)))
        found = []
        for start in range(0, len(stream), step):
            found += decoder.feed(stream[start : start + step])
        assert [bytes(buffer[start:end]) for buffer, start, end in found] == frames


def test_a_server_connection_recognizes_a_kafka_client(codec: KafkaCodec) -> None:
    end = ServerConnection(None, new_kafka_decoder)
    frame = struct.pack(">hhih", 18, 0, 11, -1)
    end.get_buffer()[:14] = len(frame).to_bytes(4, "big") + frame
    (found,) = end.buffer_updated(14)
    assert codec.read(found).name == "ApiVersions"
    end.raise_limit(100 * 1024 * 1024)
    assert end.decoder.max_frame_bytes == 100 * 1024 * 1024


def test_a_first_frame_may_be_a_produce_request_but_not_longer() -> None:
    decoder = new_kafka_decoder(memoryview(bytearray(64 * 1024)))
    with pytest.raises(FrameTooLargeError):
        decoder.feed((MAX_FIRST_FRAME_BYTES + 1).to_bytes(4, "big"))
