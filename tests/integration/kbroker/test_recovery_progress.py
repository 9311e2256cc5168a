"""A broker that opens its logs reports its progress, and answers the liveness probe."""

import asyncio
import threading

import pytest

from duolog import Admin, Producer
from duolog_cluster.operations.cluster_state import read_state
from duolog_cluster.testing.cluster import Cluster
from kbroker.server.metrics.recovery_state import log_recovery
from kbroker.storage import recovery
from tests.harness.waits import until

pytestmark = pytest.mark.one_loop


def last_event(member, name):
    return [values for _, event, values in member.log.records if event == name][-1]


async def status_of(port: int, path: str) -> int:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    line = await reader.readline()
    writer.close()
    return int(line.split()[1])


async def test_a_recovery_is_reported_with_its_progress_and_not_as_damage(monkeypatch, tmp_path):
    is_reading, may_continue = threading.Event(), threading.Event()
    read_batches = recovery.read_batches

    def paused_after_one_batch(file, *arguments):
        for each in read_batches(file, *arguments):
            yield each
            is_reading.set()
            assert may_continue.wait(60)

    settings = {"broker_id": 1, "metrics_port": 0}
    async with Cluster(data=str(tmp_path), topics={"t": 2}, broker_settings=settings) as cluster:
        (member,), servers = cluster.brokers, cluster.bootstrap_servers
        async with Producer(bootstrap_servers=servers) as producer:
            for _ in range(3):
                await producer.send_and_wait("t", bytes(1_000_000), partition=1)
        await cluster.kill(member)
        monkeypatch.setattr(recovery, "read_batches", paused_after_one_batch)
        starting = asyncio.create_task(cluster.start_broker(member))
        try:
            await until(is_reading.is_set)
            broker = member.server
            broker.problems.sample()
            log_recovery(broker, member.log)
            async with Admin(bootstrap_servers=servers) as admin:
                state = await read_state(admin, 30)
            port = last_event(member, "metrics_served")["port"]
            statuses = [await status_of(port, each) for each in ("/health", "/ready")]
        finally:
            may_continue.set()
            await starting
        assert "recovering" not in [each.kind for each in broker.problems.find()]
    assert list(state.problems()) == [
        "broker 1 is recovering, and has opened 1 of 2 logs. It is reading the batches of t-1: "
        "1 of 3 MB. Wait until it has finished"
    ]
    assert statuses == [200, 503]
    assert last_event(member, "broker_recovering")["partition"] == "t-1"
    leaderless = [
        each._replace(state=each.state._replace(leader_id=-1)) for each in state.partitions
    ]
    text = " ".join(state._replace(partitions=leaderless).problems())
    assert "without a leader" in text
    assert "--unclean" not in text
