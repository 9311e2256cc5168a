"""A `Processor` commits offsets, state and output together. `tests/sim` adds the faults."""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from duolog import ConfigError, NewTopic, Processor, read
from duolog.processing.state import POSITIONS_KEY, PartitionStore
from duolog_cluster.testing import Cluster

from ..consumer.group_support import QUICK, committed
from ..sim_support import T0, simulated
from .support import connection, store


async def add(record, state, send) -> None:
    state[record.key] = state.get(record.key, 0) + record.value
    await send("u", state[record.key], record.key)


def processor(scene, *topics):
    settings = {"value_deserializer": int, "value_serializer": json.dumps}
    return Processor(*topics or "t", group_id="g", **settings, **connection(scene))


@asynccontextmanager
async def running(scene, handler=add, *topics):
    async with processor(scene, *topics) as started:
        task = asyncio.create_task(started.run(handler))
        await scene.world.sleep(3)
        yield task
    await task


async def output(scene, topic="u"):
    return [record.value async for record in read(topic, **connection(scene))]


@simulated(**QUICK)
async def test_the_state_survives_a_restart_and_a_reset_of_the_offsets(scene) -> None:
    await store(scene, "t", ("a", 1), ("b", 5), ("a", 2))
    async with running(scene):
        assert await committed(scene) == {T0: 3}
    assert len(await output(scene, "g-changelog")) == 3  # two keys, and the offsets

    await scene.admin.alter_consumer_group_offsets("g", {T0: 0})
    await store(scene, "t", ("a", 4))
    async with running(scene):
        assert await output(scene) == [b"1", b"5", b"3", b"7"]


@simulated(**QUICK)
async def test_a_record_whose_handler_raises_leaves_no_trace(scene) -> None:
    async def collect(record, state, send) -> None:
        state.setdefault("seen", []).append(record.value)
        send("u", state["seen"])
        if record.value == bad:
            raise KeyError

    await store(scene, "t", *[(None, number) for number in (1, 2, 3, 4)])
    bad = 3
    async with processor(scene) as started:
        with pytest.raises(KeyError) as raised:
            await started.run(collect)
        assert raised.value.__notes__ == ["the record at offset 2 of t-0 is not finished"]
    assert (await output(scene), await committed(scene)) == ([b"[1]", b"[1, 2]"], {T0: 2})

    bad = None
    async with running(scene, collect):
        assert (await output(scene))[2:] == [b"[1, 2, 3]", b"[1, 2, 3, 4]"]


@simulated(**QUICK)
async def test_slow_handlers_outlast_no_transaction_and_can_stop_the_processor(scene) -> None:
    async def slow(record, state, send) -> None:
        await scene.world.sleep(6)
        await add(record, state, send)
        if record.offset == 2:
            await started.stop()

    await store(scene, "t", *[("a", 1)] * 5)
    async with processor(scene) as started:
        await started.run(slow)
    assert (await output(scene), await committed(scene)) == ([b"1", b"2", b"3"], {T0: 3})


@simulated(**QUICK)
async def test_inputs_share_the_state_of_their_partition(scene) -> None:
    await scene.admin.create_topics(NewTopic("refunds", 1))
    await store(scene, "t", ("a", 10))
    async with running(scene, add, "t", "refunds"):
        await store(scene, "refunds", ("a", -3))
        await scene.world.sleep(1)
    assert await output(scene) == [b"10", b"7"]


@simulated(**QUICK)
async def test_a_changelog_that_cannot_keep_the_state_is_refused(scene) -> None:
    await scene.admin.create_topics(NewTopic("wide", 2))
    with pytest.raises(ConfigError, match="'wide' has 2"):
        await processor(scene, "t", "wide").start()
    assert "g-changelog" not in await scene.admin.list_topics()

    await scene.admin.create_topics(NewTopic("g-changelog", 1))
    with pytest.raises(ConfigError, match="would delete state"):
        await processor(scene).start()
    with pytest.raises(ConfigError, match="'g-changelog' has 1"):
        await processor(scene, "wide").start()

    await scene.admin.delete_topics("g-changelog")
    await scene.admin.alter_consumer_group_offsets("g", {T0: 0})
    with pytest.raises(ConfigError, match="its state in 'g-changelog' is missing"):
        await processor(scene).start()


@simulated(**QUICK)
async def test_an_input_that_grows_ends_the_run(scene) -> None:
    with pytest.raises(ConfigError, match="'t' has 2"):
        async with running(scene) as task:
            await scene.admin.create_partitions({"t": 2})
            await asyncio.wait([task], timeout=20)


@pytest.mark.one_loop
async def test_an_ordinary_handler_runs_in_a_thread() -> None:
    def count(record, state, send) -> None:
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        state["count"] = state.get("count", 0) + 1
        send("u", b"%d" % state["count"])

    few = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
    async with (
        asyncio.timeout(60),
        Cluster(topics={"t": 1, "u": 1}, broker_settings=few) as cluster,
    ):
        for value in "ab":
            await cluster.produce("t", value)
        async with Processor("t", group_id="g", **cluster.client_settings()) as started:
            task = asyncio.create_task(started.run(count))
            assert [record.value for record in await cluster.records("u", 2)] == [b"1", b"2"]
        await task


def committed_copy(store_: PartitionStore) -> PartitionStore:
    copy = PartitionStore()
    copy.on_committed(store_.changes({}), 1)
    return copy


def test_the_state_returns_exactly_what_it_has_stored() -> None:
    values = {
        None: {1: (2.5, True), ("a", b"b"): [None]},
        ("anna", 7, date(2027, 1, 8)): {Decimal("0.10"), datetime(2027, 1, 8, tzinfo=UTC)},
        -(2**70): 2**70,
    }
    first = PartitionStore()
    first.state.update(values)
    restored = committed_copy(first).state
    assert len(restored) == 3
    assert {key: repr(restored[key]) for key in values if key is None} == {None: repr(values[None])}
    assert dict(restored) == values


def test_the_stored_form_is_the_documented_one() -> None:
    partition = PartitionStore()
    partition.state["a"] = (1,)
    expected = {b"\xa1a": b"\xd5\x01\x91\x01", b"\xc1": b"\x81\xa2id\x07"}
    assert partition.changes({"id": 7}) == expected


def test_only_changed_keys_are_written_and_a_rollback_undoes_changes_in_place() -> None:
    first = PartitionStore()
    first.state.update(a=[1], b=2, c=3)
    partition = committed_copy(first)
    state = partition.state
    state["a"].append(state["b"])
    del state["c"]
    assert (sorted(state), len(state), state.get("d")) == (["a", "b"], 2, None)
    changes = {b"\xa1a": b"\x92\x01\x02", b"\xa1c": None, POSITIONS_KEY: b"\x80"}
    assert partition.changes({}) == changes
    partition.roll_back()
    assert dict(state) == {"a": [1], "b": 2, "c": 3}


def test_a_type_that_would_come_back_as_another_is_refused() -> None:
    partition = PartitionStore()
    for key in (1.0, True, ("a", 1.0)):
        with pytest.raises(TypeError, match="a key of the state must be"):
            partition.state[key] = 1
    partition.state["words"] = Counter("aa")
    with pytest.raises(TypeError, match="cannot store a Counter"):
        partition.changes({})
