"""Only the time without progress counts against the limit of a connection."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from duolog_cluster.sim import SimWorld
from duolog_runtime.net import request_progress
from duolog_runtime.net.connection import connect
from duolog_runtime.net.progress import ProgressTimer, TransferProgress
from duolog_runtime.net.request_progress import RequestProgress
from duolog_runtime.system import acknowledged_bytes
from tests.harness.waits import until


@pytest.mark.parametrize(
    ("moved", "end_s"),
    [
        pytest.param(lambda _s: 100_000, 10, id="silent after the first bytes"),
        pytest.param(lambda s: s, 10.5, id="a byte a second"),
        pytest.param(lambda s: 2_000 * min(s, 100), 110, id="slow, and then silent"),
    ],
)
def test_a_timer_ends_one_limit_after_the_last_progress(moved, end_s):
    async def story():
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        began_s = loop.time()
        ProgressTimer(loop, 10, lambda: int(moved(loop.time() - began_s)), ended.set)
        await ended.wait()
        assert loop.time() - began_s == pytest.approx(end_s, abs=0.1)

    with SimWorld(seed=1) as world:
        world.run(story(), limit_s=200)


def test_a_burst_earns_no_time_in_advance():
    progress = TransferProgress(0)
    looks = [(100, 0), (200, 10**9), (5_200, 10**9)]
    assert [progress.idle_ms(*each) for each in looks] == [100, 0, 5_000]


def test_a_request_lives_on_what_is_ahead_of_it_and_on_its_response():
    def look(now_ms, delivered, ids, pending=0):
        link.delivered_bytes = lambda: delivered
        link.endpoint = SimpleNamespace(outstanding_ids=ids, pending_bytes=pending)
        return progress.idle_ms(now_ms)

    endpoint = SimpleNamespace(outstanding_ids=[1, 2])
    link = SimpleNamespace(sent_bytes=50_000, transport=None, endpoint=endpoint)
    progress = RequestProgress(link, 0)
    assert look(1_000, 10_000, [1, 2]) == 1_000
    assert look(2_000, 50_000, [1, 2]) == 0
    assert look(3_000, 90_000, [1, 2, 3]) == 1_000, "the bytes of a later request"
    assert look(4_000, 90_000, [1, 2]) == 2_000, "the response to a later request"
    assert look(5_000, 90_000, [2]) == 0
    assert look(6_000, 90_000, [2, 4], pending=8_000) == 0
    assert look(9_000, 90_000, [2, 5], pending=8_000) == 3_000, "one response after the other"


@pytest.mark.linux("the counters of a socket")
async def test_bytes_in_the_local_socket_are_not_delivered():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_768)
        link = await connect(*server.getsockname(), max_frame_bytes=1, on_push=id, on_closed=id)
        with server.accept()[0] as peer:
            link.send_now(bytes(500_000))
            await until(link.delivered_bytes)
            assert link.delivered_bytes() < 100_000
            await asyncio.to_thread(peer.recv, 500_000, socket.MSG_WAITALL)
            await until(lambda: link.delivered_bytes() == 500_000)
            assert acknowledged_bytes(link.transport.get_extra_info("socket")) == 500_001  # SYN
            link.abort()


def test_a_large_request_under_tls_makes_progress_until_it_is_delivered(monkeypatch):
    def look(now_ms, acknowledged, queued):
        counters.update(acknowledged=acknowledged, queued=queued)
        return progress.idle_ms(now_ms)

    counters = {"acknowledged": 1_000, "queued": 100_000}
    monkeypatch.setattr(request_progress, "acknowledged_bytes", lambda _: counters["acknowledged"])
    monkeypatch.setattr(request_progress, "undelivered_bytes", lambda _: counters["queued"])
    link = SimpleNamespace(sent_bytes=24_000_000, closed=False)
    link.transport = SimpleNamespace(get_extra_info=lambda _name: object())
    link.endpoint = SimpleNamespace(outstanding_ids=[1], pending_bytes=0)
    progress = RequestProgress(link, 0)
    assert look(1_000, 1_000, 100_000) == 1_000
    assert look(10_000, 10_000_000, 0) == 0, "the event loop has stalled"
    assert look(20_000, 20_000_000, 100_000) == 0
    assert look(24_000, 24_030_000, 0) == 0
    assert look(25_000, 24_090_000, 0) == 1_000, "the bytes of a later request"
