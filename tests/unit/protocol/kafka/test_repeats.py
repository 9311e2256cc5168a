"""Fetch messages that repeat their partitions, or omit them in a session."""

import random

import pytest

from duolog_protocol.kafka.codec import KafkaCodec
from duolog_protocol.kafka.conversions import IncrementalFetchResponse
from duolog_protocol.kafka.repeats import RepeatedAnswers, RepeatedPositions

from .codec_support import RAW_ID, TOPIC_ID, fetch_body, fetched, read, reply

CODEC = KafkaCodec({1}, {TOPIC_ID: "orders"}.get)


@pytest.mark.parametrize("count", [1, 48, 49, 100])
def test_results_do_not_depend_on_earlier_lists(count):
    rng = random.Random(count)
    positions = RepeatedPositions(lambda topic, raw: (topic, raw), 3)
    answers = RepeatedAnswers(lambda each: repr(each).encode())
    items = [b"\n\n\n"] * count
    for _ in range(300):
        items[rng.randrange(count)] = bytes(rng.choices(b"\nabcd", k=3))
        shift, topic = rng.choice([0, 1, rng.randrange(count)]), rng.choice("ttttu")
        items = items[shift:] + items[:shift]
        assert list(positions.decode(topic, b"".join(items), count)) == [
            (topic, each) for each in items
        ]
        given = [(topic, each, b"records" if each[:2] == b"aa" else b"") for each in items]
        found = answers.encode(given)
        assert [each for each in found if type(each) is tuple] == [
            each for each in given if each[-1]
        ]
        texts = [each.decode() if type(each) is bytes else repr(each) for each in found]
        assert "".join(texts) == "".join(map(repr, given))


def test_a_partition_with_a_tagged_field_is_decoded():
    body = fetch_body({"TopicId": RAW_ID})
    del body["ReplicaId"]
    partitions = body["Topics"][0]["Partitions"]
    partitions.insert(0, partitions[0] | {"Partition": 5, "ReplicaDirectoryId": RAW_ID})
    assert [each[:4] for each in read(CODEC, 1, 17, body).message.partitions] == [
        ("orders", 5, -1, 3),
        ("orders", 0, -1, 3),
    ]


def test_a_response_in_a_session_has_the_id_of_a_topic_that_the_request_omits():
    call = read(CODEC, 1, 13, fetch_body(SessionId=4, SessionEpoch=1))
    message = IncrementalFetchResponse(4, (fetched("orders", 0, b"x"),), {"orders": TOPIC_ID})
    body = reply(1, 13, CODEC.response(call, message))
    assert (body["SessionId"], body["Responses"][0]["TopicId"]) == (4, RAW_ID)


@pytest.mark.parametrize("version", [2, 6, 8, 9])
@pytest.mark.parametrize("texts", [[""] * 4, [None] * 4, ["", None, "", ""], ["", "", "\0\0", ""]])
def test_a_commit_is_decoded_the_same_by_columns_and_by_elements(version, texts):
    epoch = {"CommittedLeaderEpoch": 5} if version >= 6 else {}
    partitions = [
        {"PartitionIndex": at, "CommittedOffset": 10 + at, "CommittedMetadata": text} | epoch
        for at, text in enumerate(texts)
    ]
    body = {"GroupId": "g", "GenerationIdOrMemberEpoch": 1, "MemberId": "m"}
    body |= {"RetentionTimeMs": -1} if version <= 4 else {}
    body |= {"GroupInstanceId": None} if version >= 7 else {}
    body["Topics"] = [{"Name": name, "Partitions": partitions} for name in "ab"]
    assert read(KafkaCodec({8}, {}.get), 8, version, body).message.partitions == tuple(
        (name, at, 10 + at, 5 if epoch else -1, text)
        for name in "ab"
        for at, text in enumerate(texts)
    )
