"""The bytes of subscriptions and assignments, compared with those of Kafka's clients."""

import random

import pytest
from aiokafka.coordinator.protocol import ConsumerProtocol

from duolog_protocol.broker.classic_subscriptions import (
    Assignment,
    Subscription,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)
from duolog_protocol.errors import DecodeError
from duolog_protocol.types import TopicPartition

A0, A1, B0 = TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0)


def test_the_layout_of_a_subscription() -> None:
    value = Subscription(("b", "a"), b"xy", (A1, A0), 7, "r")
    data = encode_subscription(value)
    assert data == (
        b"\0\3"  # version
        b"\0\0\0\2\0\1a\0\1b"  # topics
        b"\0\0\0\2xy"  # user data
        b"\0\0\0\1\0\1a\0\0\0\2\0\0\0\0\0\0\0\1"  # owned partitions
        b"\0\0\0\7"  # generation
        b"\0\1r"  # rack
    )
    assert decode_subscription(data) == Subscription(("a", "b"), b"xy", (A0, A1), 7, "r")


def test_the_layout_of_an_assignment() -> None:
    value = Assignment((B0, A0, A1), None)
    data = encode_assignment(value)
    assert data == (
        b"\0\3\0\0\0\2\0\1a\0\0\0\2\0\0\0\0\0\0\0\1\0\1b\0\0\0\1\0\0\0\0\xff\xff\xff\xff"
    )
    assert decode_assignment(data) == Assignment((A0, A1, B0), None)


def test_older_and_newer_versions_are_read() -> None:
    data = encode_subscription(Subscription(("a",), None, (A0,), 7, None))
    assert decode_subscription(b"\0\0" + data[2:]) == Subscription(("a",))
    assert decode_subscription(b"\0\1" + data[2:]) == Subscription(("a",), None, (A0,))
    assert decode_subscription(b"\0\2" + data[2:]) == Subscription(("a",), None, (A0,), 7)
    assert decode_subscription(b"\0\x09" + data[2:] + b"more") == decode_subscription(data)
    assert decode_assignment(b"") == Assignment(())


def test_aiokafka_reads_our_bytes_and_we_read_its() -> None:
    theirs = ConsumerProtocol.METADATA.decode(encode_subscription(Subscription(("a", "b"))))
    assert list(theirs.subscription) == ["a", "b"]
    assert decode_subscription(ConsumerProtocol.METADATA(0, ["b"], b"").encode()) == Subscription(
        ("b",), b""
    )
    assigned = ConsumerProtocol.ASSIGNMENT.decode(encode_assignment(Assignment((A0, A1, B0))))
    assert assigned.partitions() == [A0, A1, B0]
    data = ConsumerProtocol.ASSIGNMENT(0, [("a", [1, 0])], b"").encode()
    assert decode_assignment(data) == Assignment((A1, A0), b"")


@pytest.mark.parametrize("decode", [decode_subscription, decode_assignment])
def test_damaged_bytes_are_refused(decode: object) -> None:
    assert callable(decode)
    rng = random.Random(5)
    whole = encode_subscription(Subscription(("topic",), b"data", (A0,), 7, "rack"))
    for size in range(1, len(whole)):
        if decode is decode_subscription:
            with pytest.raises(DecodeError):
                decode(whole[:size])
    for _ in range(2000):
        damaged = bytearray(whole)
        for _ in range(3):
            damaged[rng.randrange(2, len(whole))] = rng.randrange(256)
        try:
            decode(bytes(damaged))
        except DecodeError as error:
            assert str(error)
