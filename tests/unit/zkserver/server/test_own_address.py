import asyncio
import socket

import pytest

from duolog_runtime.logs import RecordingLogger
from zkserver.server import own_address


@pytest.mark.parametrize("failure_count", [0, 3, 100])
async def test_a_member_waits_for_its_name(monkeypatch, failure_count):
    lookups, log = [], RecordingLogger()

    async def addresses_of(host):
        lookups.append(host)
        if len(lookups) <= failure_count:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return ["127.0.0.1"], None

    monkeypatch.setattr(own_address, "addresses_of", addresses_of)
    monkeypatch.setattr(own_address, "PAUSE_SECONDS", 0)
    await own_address.wait_for_name("zk1", asyncio.Event(), log)
    assert lookups == ["zk1"] * (failure_count + 1)
    assert log.events == ["own_name_unresolved"] * bool(failure_count)


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("cause", ["stop", "deadline"])
async def test_the_wait_ends_without_an_address(monkeypatch, cause, is_silent):
    lookups, stop = [], asyncio.Event()

    async def addresses_of(host):
        lookups.append(host)
        if cause == "stop":
            stop.set()
        if is_silent:
            await asyncio.Future()
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(own_address, "addresses_of", addresses_of)
    monkeypatch.setattr(own_address, "PAUSE_SECONDS", 100)
    if cause == "deadline":
        monkeypatch.setattr(own_address, "WAIT_SECONDS", 0.01)
    async with asyncio.timeout(30):
        await own_address.wait_for_name("zk1", stop, RecordingLogger())
    assert lookups == ["zk1"]
