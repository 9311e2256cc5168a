"""A broker with routes answers and stores the same bytes as one without them."""

import asyncio
import random
from contextlib import closing

import pytest

from duolog_protocol.batches.compression import Codec as Compression
from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.kafka.produce_routes import RouteTable
from duolog_runtime.clocks import RealClock
from kbroker.controller.metadata_image import PartitionImage, TopicImage
from kbroker.server.network import routes
from tests.harness.waits import until
from tests.unit.protocol.kafka.oracle import Codec

from .connections_support import broker_world
from .kafka_support import PRODUCE, Client, produce

pytestmark = pytest.mark.one_loop
NOW_MS = 1_700_000_000_000
SETTINGS = [
    {},
    {"durability": "replicated"},
    {"durability": "replicated", "segment.bytes": "2000"},
    {"durability": "replicated", "message.timestamp.type": "LogAppendTime"},
    {"cleanup.policy": "compact", "max.message.bytes": "200"},
    {"message.timestamp.after.max.ms": "5", "message.timestamp.before.max.ms": "5"},
    {"min.insync.replicas": "2"},
]


@pytest.fixture
def matches(monkeypatch):
    found, match = [], RouteTable.match
    monkeypatch.setattr(RouteTable, "match", lambda *x: found.append(match(*x)) or found[-1])
    return found


async def lead(world, epoch, configs, leader=1, isr=(1,)):
    partitions = {at: PartitionImage((1, 2), leader, epoch, isr, epoch, 1, 1) for at in range(2)}
    topics = {x: TopicImage(x, x[0].upper() * 22, partitions, configs) for x in ("t", "longer")}
    world.control.image = world.control.image._replace(topics=topics)
    await world.replicas.apply_image(world.control.image)


async def connect(world):
    client = Client(*await asyncio.open_connection("127.0.0.1", world.port))
    world.clients.append(client.writer.transport)
    return client


def random_request(rng, sequences):
    topic, partition = rng.choice(["t", "t", "t", "longer", "unknown"]), rng.randrange(2)
    builder = BatchBuilder()
    for _ in range(rng.choice([1, 1, 3])):
        key = None if rng.random() < 0.1 else b"key"
        builder.append(NOW_MS + rng.choice([0] * 9 + [-9, 9]), key, bytes(rng.choice([1, 150])))
    producer = {}
    if rng.random() < 0.5:
        sequence = max(sequences.get((topic, partition), 0) + rng.choice([0] * 9 + [-1, 1]), 0)
        sequences[topic, partition] = sequence + builder.records_count
        producer = {"producer_id": 7, "producer_epoch": sequences[""], "base_sequence": sequence}
    codec = rng.choice([Compression.NONE] * 6 + [*Compression])
    batch = builder.build(codec, attributes=rng.choice([0] * 20 + [8, 16, 32]), **producer)
    if rng.random() < 0.05:
        batch = batch[:-1] + b"!"
    data = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": batch}]}]
    return produce(b"", acks=rng.choice([-1] * 20 + [1])) | {"TopicData": data}


async def history(directory, seed, *, learns_routes):
    """Return everything that clients and operators see of a random load."""
    rng, frames = random.Random(seed), []
    codec = Codec(0, rng.choice([7, 9, 12]))
    directory.mkdir()
    async with broker_world(directory) as world:
        world.connections.learns_routes = learns_routes
        client = await connect(world)
        for epoch, configs in enumerate(rng.sample(SETTINGS, len(SETTINGS))):
            leader = 2 if epoch == 3 else 1
            await lead(world, epoch, configs, leader, (leader,))
            for turn in range(4):
                sequences = {"": 4 * epoch + turn}
                for _ in range(count := rng.randrange(1, 20)):
                    client.send(codec, random_request(rng, sequences))
                for _ in range(count):
                    size = await client.reader.readexactly(4)
                    frames.append(await client.reader.readexactly(int.from_bytes(size, "big")))
        client.writer.close()
        connections, replicas = world.connections, world.replicas
        counts = [(x.appends_count, x.received_count, x.received_bytes) for x in replicas.replicas]
        counts += [connections.requests_count, sum(connections.counters[0].durations.counts)]
        assert (connections.in_flight_count, len(world.purgatory)) == (0, 0)
    files = {x.relative_to(directory): x.read_bytes() for x in directory.glob("*/*.log")}
    return frames, files, counts, replicas.append_errors


@pytest.mark.parametrize("seed", range(4))
async def test_routes_change_no_response_no_record_and_no_counter(
    tmp_path, monkeypatch, matches, seed
):
    monkeypatch.setattr(RealClock, "wall_ms", lambda _self: NOW_MS)
    expected = await history(tmp_path / "general", seed, learns_routes=False)
    assert not matches
    assert await history(tmp_path / "routed", seed, learns_routes=True) == expected
    assert sum(map(bool, matches)) > 50 and len(expected[3]) > 4


def code_of(response):
    return response["Responses"][0]["PartitionResponses"][0]["ErrorCode"]


async def next_code(client):
    size = await client.reader.readexactly(4)
    frame = size + await client.reader.readexactly(int.from_bytes(size, "big"))
    return code_of(PRODUCE.response(frame)[1])


async def test_a_request_that_waits_for_followers_changes_no_other_result(tmp_path, matches):
    async with broker_world(tmp_path) as world:
        await lead(world, 0, {})
        topics = world.control.image.topics
        partitions = {0: PartitionImage((1, 2), 1, 1, (1, 2), 1, 1, 1)}
        topics = topics | {"longer": topics["longer"]._replace(partitions=partitions)}
        world.control.image = world.control.image._replace(topics=topics)
        await world.replicas.apply_image(world.control.image)
        client = await connect(world)
        first, second = [produce(b"a", topic=x) | {"TimeoutMs": 100} for x in ("t", "longer")]
        with closing(client.writer):
            assert [code_of(await client.ask(PRODUCE, x)) for x in (first, second)] == [0, 7]
            frames = [PRODUCE.request(at, "client", x) for at, x in enumerate([first, second])]
            client.writer.write(b"".join(len(x).to_bytes(4, "big") + x for x in frames))
            assert [await next_code(client), await next_code(client)] == [0, 7]
            assert all(matches[-2:])

            client.writer.write(b"".join(len(x).to_bytes(4, "big") + x for x in frames[::-1]))
            replica = world.replicas.get(("t", 0))
            await until(lambda: replica.state.high_watermark == 3)
            replica.state.is_leader = False  # too late to affect the acknowledged record
            assert [await next_code(client), await next_code(client)] == [7, 0]
            client.send(PRODUCE, second)
            await until(lambda: len(world.purgatory))
        await until(lambda: not world.connections.count)
        assert len(world.purgatory) == 0


async def test_the_number_of_routes_is_limited(tmp_path, monkeypatch, matches):
    monkeypatch.setattr(routes, "MAX_ROUTES", 1)
    async with broker_world(tmp_path) as world:
        await lead(world, 0, {})
        client = await connect(world)
        with closing(client.writer):
            for topic in ("t", "longer") * 3:
                assert code_of(await client.ask(PRODUCE, produce(b"a", topic=topic))) == 0
        assert {each[0].key for each in matches if each} == {("t", 0)}
