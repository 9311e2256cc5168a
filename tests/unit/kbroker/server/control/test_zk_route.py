"""When the route to zkserver counts as failing."""

from types import SimpleNamespace

import pytest

from kbroker.server.control.every_broker.zk_route import ZkRoute


@pytest.mark.parametrize(
    ("ticks", "is_failing"),
    [
        ("+++++++++", False),
        ("+++-----", False),
        ("+++------", True),
        ("+++---++---+", True),
        ("+++------+++", False),
    ],
    ids=["sound", "a short pause", "silent", "each connection works at first", "recovered"],
)
async def test_only_steady_answers_end_a_failure(ticks, is_failing):
    """A plus is a tick in which bytes arrive."""
    endpoint = SimpleNamespace(outstanding_count=1, outstanding_ids=[1], pending_bytes=0)

    async def connect(_host, _port):
        return SimpleNamespace(endpoint=endpoint, closed=False, abort=lambda _error: None)

    route = ZkRoute(connect)
    await route.connect("zk-1", 2181)
    for tick in ticks:
        endpoint.pending_bytes += tick == "+"
        route.on_tick(doubts_network=True, has_session=True)
    assert route.is_failing is is_failing
