"""A route gives the same request and the same response as the codec."""

import random

import pytest

from duolog_protocol.broker.broker_messages import ProducePartitionResponse, ProduceResponse
from duolog_protocol.kafka.codec import KafkaCodec
from duolog_protocol.kafka.produce_routes import MAX_FRAME_BYTES, RouteTable

from .codec_support import RAW_ID, TOPIC_ID
from .oracle import Codec

CODEC = KafkaCodec({0}, {TOPIC_ID: "orders"}.get)


def frame_of(version, batch, number=1, partition=0, topic="orders", **changes):
    name = {"TopicId": RAW_ID} if version >= 13 else {"Name": topic}
    data = [name | {"PartitionData": [{"Index": partition, "Records": batch}]}]
    body = {"TransactionalId": None, "Acks": -1, "TimeoutMs": 500, "TopicData": data}
    content = Codec(0, version).request(number, "test", body | changes)
    return b"before" + content + b"after", 6, 6 + len(content)


def table_of(*frames):
    table = RouteTable(CODEC, CODEC.read(frames[0]))
    return table, [table.learn(each, CODEC.read(each)) for each in frames]


@pytest.mark.parametrize("version", range(7, 14))
def test_each_match_of_a_changed_request_equals_its_decoding(version):
    rng, matched_count = random.Random(version), 0
    places = [(0, "orders"), (1, "orders"), (2, "a.longer-name")]
    table, learned = table_of(*[frame_of(version, b"x" * 70, 0, *each) for each in places])
    assert all(learned)
    for _ in range(600):
        batch = rng.randbytes(rng.choice([61, 126, 127, 128, 300, 16_382, 16_383]))
        data, start, end = frame_of(version, batch, rng.getrandbits(31), *rng.choice(places))
        is_changed = rng.random() < 0.7
        if is_changed:
            at = rng.choice([start + rng.randrange(60), end - rng.randrange(1, 5)])
            new = rng.choice([b"", b"\0", b"\1", b"\x80", b"\x80\0", rng.randbytes(1)])
            data, end = data[:at] + new + data[at + 1 :], end + len(new) - 1
        found = table.match((data, start, end))
        assert found or is_changed
        if found:
            matched_count += 1
            route, correlation_id, records = found
            call = CODEC.read((data, start, end))
            assert call.message[:4] == (None, -1, 500, ((*route.key, records),))
            for result in (0, None, 7, 9, 3, -1, -1), (6, "moved", -1, -1, -1, 2, 5):
                answer = ProducePartitionResponse(*route.key, *result)
                sent = (
                    table.refused(route, correlation_id, answer)
                    if answer.error_code
                    else route.accepted(correlation_id, 7, 9, 3)
                )
                assert sent == b"".join(CODEC.response(call, ProduceResponse((answer,))))
    assert matched_count > 150


@pytest.mark.parametrize(
    "changes", [{"Acks": 0}, {"Acks": 2}, {"TransactionalId": "t"}, {"TopicData": []}]
)
def test_unusual_requests_leave_no_route(changes):
    assert table_of(frame_of(9, bytes(70), **changes))[1] == [False]


def test_a_table_has_one_version_and_one_set_of_terms():
    others = [{"Acks": 1}, {"TimeoutMs": 1}]
    frames = [frame_of(9, b"x" * 70, **each) for each in ({}, *others)]
    assert table_of(*frames, frame_of(10, b"x" * 70))[1] == [True, False, False, False]


def test_a_large_request_has_no_route():
    table, _ = table_of(frame_of(9, b"x" * 70))
    assert table.match(frame_of(9, bytes(MAX_FRAME_BYTES))) is None


def test_a_tagged_field_cannot_pose_as_the_batch():
    batch = b"x" * 70
    data, start, end = frame_of(9, batch)
    data = data[: end - 3] + b"\1\5\x48\x47" + batch + bytes(3)
    frame = data, start, len(data)
    assert CODEC.read(frame).message.partitions[0].records == batch
    assert table_of(frame)[1] == [False]
