"""Connections of Kafka clients, whose responses must keep the order of the requests.

Requests are encoded by Kafka's own message definitions, not by the codec of the broker.
"""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from duolog_protocol.error_codes import KafkaErrorCode
from tests.harness.waits import until
from tests.unit.kbroker.network.connections_support import ServedBroker, broker_world

from .kafka_support import (
    API_VERSIONS,
    FETCH,
    HELLO,
    METADATA,
    OPENED,
    PRODUCE,
    connect,
    fetch,
    metadata,
    produce,
    values,
)


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[ServedBroker]:
    async with broker_world(tmp_path) as found:
        yield found
        for writer in OPENED:
            writer.close()
        OPENED.clear()


async def test_a_client_learns_which_apis_the_broker_has(world: ServedBroker) -> None:
    client = await connect(world)
    found = await client.ask(API_VERSIONS, HELLO)
    assert found["ErrorCode"] == 0
    keys = {each["ApiKey"] for each in found["ApiKeys"]}
    assert {0, 1, 2, 3, 18, 19, 20, 22} <= keys


async def test_responses_keep_the_order_of_the_requests(world: ServedBroker) -> None:
    client = await connect(world)
    client.send(FETCH, fetch(0))  # waits for the record that another client produces
    client.send(METADATA, metadata(None))
    client.send(PRODUCE, produce(b"second"))
    client.send(API_VERSIONS, HELLO)
    await until(lambda: len(world.purgatory) == 1)
    other = await connect(world)
    await other.ask(PRODUCE, produce(b"first"))
    fetched, topics, produced, versions = await client.responses()
    assert values(fetched) == [b"first"]
    assert len(topics["Topics"]) == 1
    assert produced["Responses"][0]["PartitionResponses"][0]["BaseOffset"] == 1
    assert versions["ErrorCode"] == 0


async def test_produce_requests_share_a_sync_and_are_answered_in_order(world: ServedBroker) -> None:
    client = await connect(world)
    for number in range(20):  # more than may be in flight
        client.send(PRODUCE, produce(b"%d" % number))
    client.send(FETCH, fetch(0))
    *produced, fetched = await client.responses()
    offsets = [each["Responses"][0]["PartitionResponses"][0]["BaseOffset"] for each in produced]
    assert offsets == list(range(20))
    assert values(fetched) == [b"%d" % number for number in range(20)]


async def test_produce_without_acknowledgement_gets_no_response(world: ServedBroker) -> None:
    client = await connect(world)
    client.send(PRODUCE, produce(b"quiet", acks=0), is_answered=False)
    assert values(await client.ask(FETCH, fetch(0))) == [b"quiet"]
    client.send(PRODUCE, produce(b"lost", acks=0, topic="nowhere"), is_answered=False)
    assert await client.reader.read() == b""  # closed: the only way to report the error


async def test_a_request_that_is_refused_as_a_whole_names_the_error(world: ServedBroker) -> None:
    client = await connect(world)
    found = await client.ask(PRODUCE, produce(b"x", acks=7))
    (partition,) = found["Responses"][0]["PartitionResponses"]
    assert partition["ErrorCode"] == KafkaErrorCode.INVALID_REQUIRED_ACKS


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(b"\0\0\0\x02ab", id="too short for a header"),
        pytest.param(b"\0\0\0\x0a\x03\xe7\0\0\0\0\0\x01\xff\xff", id="unknown API"),
        pytest.param(b"\0\0\0\x0a\0\x03\0\x63\0\0\0\x01\xff\xff", id="unknown version"),
        pytest.param(b"\0\0\0\x0a\0\x03\0\x01\0\0\0\x01\xff\xff", id="truncated"),
        pytest.param(b"\0\xff\xff\xff\0\x03\0\x01\0\0\0\x01\xff\xff", id="too large"),
    ],
)
async def test_a_malformed_request_closes_its_connection_only(
    world: ServedBroker, frame: bytes
) -> None:
    client = await connect(world)
    other = await connect(world)
    client.writer.write(frame)
    assert await client.reader.read() == b""
    assert "connection_dropped" in world.log.events
    assert (await other.ask(API_VERSIONS, HELLO))["ErrorCode"] == 0
