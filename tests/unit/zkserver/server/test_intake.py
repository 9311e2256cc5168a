"""A burst is served in short turns, in order, and without delaying light clients."""

from unittest import mock

import pytest

from duolog_runtime.clocks import ManualClock
from tests.jute_support import buffer, connect_request, i32, request, ustring
from zkserver.server.client_memory import ClientMemory
from zkserver.server.intake import Intake, PacedLink
from zkserver.wire.jute_decoder import JuteDecoder

SET_DATA = 5


class Server:
    """Each request takes a millisecond."""

    def __init__(self):
        self.clock = ManualClock()
        self.callbacks = []
        self.loop = mock.Mock(call_soon=self.callbacks.append)
        self.intake = Intake(self.loop, self.clock)
        self.scratch = memoryview(bytearray(256 * 1024))

    def connect(self):
        link = PacedLink(
            self.loop,
            on_connected=lambda _link: None,
            on_received=self._on_received,
            on_foreign_protocol=pytest.fail,
            on_closed=lambda _link, _reason: None,
            max_unsent_bytes=0,
            scratch=self.scratch,
            new_length_prefixed_decoder=lambda scratch: JuteDecoder(1 << 20, scratch),
        )
        link.memory = ClientMemory(1 << 30)
        link.context = []
        link.connection_made(Socket())
        receive(link, connect_request())
        link.context.clear()
        link.pace(self.intake)
        return link

    def _on_received(self, link, requests):
        self.clock.advance(len(requests))
        link.context += [xid for _, xid, _ in requests]

    def turn(self):
        """Run one turn of the event loop, and return its duration."""
        begun_ms = self.clock.now_ms()
        due = self.callbacks.copy()
        self.callbacks.clear()
        for callback in due:
            callback()
        return self.clock.now_ms() - begun_ms

    def finish(self):
        return [self.turn() for _ in iter(lambda: bool(self.callbacks), False)]


class Socket:
    is_paused = False

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False

    def is_reading(self):
        return not self.is_paused

    def __getattr__(self, _name):
        return lambda *_arguments, **_keywords: 0


def receive(link, data):
    """Deliver all bytes, even if the link pauses its socket, as a TLS layer does."""
    while data:
        with memoryview(link.get_buffer(0)) as room:
            count = min(len(room), len(data))
            room[:count] = data[:count]
        link.buffer_updated(count)
        data = data[count:]


def writes(sizes):
    bodies = [ustring("/") + buffer(bytes(size)) + i32(-1) for size in sizes]
    return b"".join(request(xid, SET_DATA, body) for xid, body in enumerate(bodies))


def test_connections_take_turns_and_a_light_client_does_not_wait():
    server = Server()
    light, *heavy = [server.connect() for _ in range(21)]
    for link in heavy:
        receive(link, writes([1_000] * 40))
    assert not any(link.is_reading for link in heavy)

    assert server.turn() == 20
    assert [link.context for link in heavy] == [[0]] * 20
    receive(light, writes([10]))
    assert light.context == [0]

    assert max(server.finish()) <= 22
    assert all(link.context == [*range(40)] and link.is_reading for link in heavy)


def test_many_small_reads_are_limited_too():
    server = Server()
    links = [server.connect() for _ in range(100)]
    for link in links:
        receive(link, writes([10]))
    assert sum(len(link.context) for link in links) == 40
    assert sum(server.finish()) == 60


def test_long_and_short_frames_keep_their_order():
    server = Server()
    link = server.connect()
    receive(link, writes([10, 700_000, 10, 70_000, 40_000, 10]))
    server.finish()
    assert link.context == [0, 1, 2, 3, 4, 5]


def test_a_backlog_waits_while_its_connection_is_paused_and_ends_with_it():
    server = Server()
    paused, closed = server.connect(), server.connect()
    for link in (paused, closed):
        receive(link, writes([1_000] * 40))
    paused.pause_reading()
    closed.abort()
    assert sum(server.finish()) == 0

    paused.resume_reading()
    assert not paused.is_reading
    server.finish()
    assert (len(paused.context), closed.context) == (40, [])
    assert paused.is_reading
