import asyncio
import socket

import pytest

from duolog_runtime.logs import RecordingLogger
from zkserver.server import own_address


@pytest.mark.parametrize(
    ("failure_count", "is_stopped", "expected_count"),
    [(0, False, 1), (3, False, 4), (100, False, 60), (100, True, 1)],
)
async def test_a_member_waits_for_its_name(monkeypatch, failure_count, is_stopped, expected_count):
    lookups, stop, log = [], asyncio.Event(), RecordingLogger()

    async def addresses_of(host):
        lookups.append(host)
        if len(lookups) <= failure_count:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return ["127.0.0.1"], None

    monkeypatch.setattr(own_address, "addresses_of", addresses_of)
    monkeypatch.setattr(own_address, "PAUSE_SECONDS", 0.001)
    if is_stopped:
        stop.set()
    await own_address.wait_for_name("zk1", stop, log)
    assert lookups == ["zk1"] * expected_count
    assert log.events == ["own_name_unresolved"] * bool(failure_count)
