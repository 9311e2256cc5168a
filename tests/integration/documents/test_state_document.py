"""The examples of docs/python/state.md do what the page says."""

import asyncio
import json
import sys
import time
from types import SimpleNamespace

import pytest

from duolog import Processor, Producer
from duolog_cluster.testing.cluster import Cluster
from tests.harness import ROOT
from tests.harness.documents import blocks

pytestmark = [pytest.mark.slow, pytest.mark.one_loop]
DAY_MS = 86_400_000


@pytest.fixture
async def cluster(monkeypatch):
    few = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
    topics = dict.fromkeys(["orders", "customers", "totals", "enriched", "orders-per-minute"], 1)
    async with asyncio.timeout(120), Cluster(topics=topics, broker_settings=few) as cluster:
        monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", cluster.bootstrap_servers)
        yield cluster


@pytest.fixture
def page(monkeypatch):
    """The page's functions. A list stands in for the DataFrame, because pandas is large."""
    monkeypatch.setitem(sys.modules, "pandas", SimpleNamespace(DataFrame=list))
    names = {}
    for program in blocks((ROOT / "docs/python/state.md").read_text(), "python"):
        exec(program, names)
    return SimpleNamespace(**names)


async def store(topic, *records):
    async with Producer(key_serializer=str, value_serializer=json.dumps) as producer:
        for key, value, *time_ms in records:
            await producer.send(topic, value, key, None, *time_ms)


async def output_of(program, cluster, topic, count):
    task = asyncio.create_task(program)
    try:
        return [json.loads(record.value) for record in await cluster.records(topic, count)]
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_a_range_and_a_table(cluster, page, capsys):
    now_ms = int(time.time() * 1000)
    midnight_ms = now_ms - now_ms % DAY_MS
    await store("orders", ("a", 1, midnight_ms - DAY_MS - 1), ("a", 2, midnight_ms - DAY_MS))
    await store("orders", ("a", 3, now_ms))
    await store("customers", ("anna", {"tier": "gold"}), ("ben", {}), ("ben", None))
    assert await asyncio.to_thread(page.yesterday) == [2]
    await page.show_recent()
    await page.look_up()
    assert capsys.readouterr().out.splitlines() == [
        "this hour b'3'",
        *[f"recent b'{number}'" for number in (1, 2, 3)],
        "{'tier': 'gold'} None 1",
    ]


async def test_totals_and_a_join(cluster, page):
    await store("customers", ("anna", "gold"))
    await store("orders", ("anna", {"amount": 2}), ("ben", {"amount": 5}), ("anna", {"amount": 1}))
    assert await output_of(page.keep_totals(), cluster, "totals", 3) == [2, 5, 3]
    enriched = await output_of(page.enrich_orders(), cluster, "enriched", 3)
    assert [order["customer"] for order in enriched] == ["gold", None, "gold"]


async def test_windows_drop_late_records(cluster, page):
    async def count():
        async with Processor("orders", group_id="g", value_serializer=json.dumps) as processor:
            await processor.run(page.count_per_minute)

    first = int(time.time()) // 60 - 100
    minutes = [0, 1, 0, 61, 0, 1]
    await store("orders", *[("anna", {}, (first + minute) * 60_000) for minute in minutes])
    windows = await output_of(count(), cluster, "orders-per-minute", 5)
    counts = [(window["minute"] - first, window["count"]) for window in windows]
    assert counts == [(0, 1), (1, 1), (0, 2), (61, 1), (1, 2)]
