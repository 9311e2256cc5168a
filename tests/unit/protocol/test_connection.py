"""The server end of a connection identifies the kind of client from its first bytes."""

from typing import Any

import pytest

from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.connection import ClientConnection, ServerConnection, ServerState
from duolog_protocol.frames import FrameDecoder
from duolog_protocol.preamble import PREAMBLE, Caller
from duolog_protocol.zk import zk_messages as zk
from tests.jute_support import connect_request, encode, i32
from zkserver.wire.jute_decoder import JuteDecoder
from zkserver.wire.zk_decoder import NativeDecoder


def new_jute_decoder(scratch: memoryview) -> JuteDecoder:
    return JuteDecoder(1000, scratch)


def new_native_decoder(scratch: memoryview) -> NativeDecoder:
    return NativeDecoder(2000, scratch)


def feed(connection: ServerConnection, data: bytes) -> list[Any]:
    view = connection.get_buffer()
    view[: len(data)] = data
    return connection.buffer_updated(len(data))


JUTE = connect_request() + encode(1, 4, zk.GetDataRequest("/a", False))
NATIVE = PREAMBLE + b"".join(zk.GET_DATA.encode_request(1, zk.GetDataRequest("/a", False), 0))


@pytest.mark.parametrize(
    ("stream", "caller", "decoder", "count"),
    [
        (JUTE, Caller.LENGTH_PREFIXED, JuteDecoder, 2),
        (NATIVE, Caller.NATIVE, FrameDecoder, 1),
    ],
    ids=["jute", "native"],
)
def test_each_kind_of_client_gets_its_decoder(
    stream: bytes, caller: Caller, decoder: type, count: int
) -> None:
    for cut in range(len(stream) + 1):
        connection = ServerConnection(None, new_jute_decoder)
        found = feed(connection, stream[:cut]) + feed(connection, stream[cut:])
        assert (len(found), connection.caller) == (count, caller)
        assert connection.state is ServerState.OPEN
        assert type(connection.decoder) is decoder
        assert connection.pending_bytes == 0
        assert connection.first_bytes == b""


def test_a_length_prefixed_client_is_foreign_without_a_decoder_for_it() -> None:
    connection = ServerConnection()
    assert feed(connection, JUTE[:30]) == []
    assert feed(connection, JUTE[30:]) == []
    assert connection.state is ServerState.FOREIGN
    assert connection.caller is Caller.LENGTH_PREFIXED
    assert connection.first_bytes == JUTE


def test_raise_limit_applies_to_the_decoder_of_the_client() -> None:
    connection = ServerConnection(None, new_jute_decoder)
    feed(connection, connect_request())
    connection.raise_limit(2000)
    longer = encode(1, 5, zk.SetDataRequest("/a", bytes(1500), -1))
    assert feed(connection, longer) == [(1005, 1, ("/a", bytes(1500), -1))]


def test_a_native_client_gets_the_given_decoder() -> None:
    for cut in range(len(NATIVE) + 1):
        connection = ServerConnection(None, new_jute_decoder, new_native_decoder)
        found = feed(connection, NATIVE[:cut]) + feed(connection, NATIVE[cut:])
        assert found == [(1004, 1, ("/a", False))]
        assert type(connection.decoder) is NativeDecoder
    other = ServerConnection(None, new_jute_decoder, new_native_decoder)
    assert len(feed(other, JUTE)) == 2
    assert type(other.decoder) is JuteDecoder


@pytest.mark.parametrize("first", [b"ruok", b"\x16\x03\x01\x00", i32(-1), b"GET "])
def test_other_protocols_are_foreign(first: bytes) -> None:
    connection = ServerConnection(None, new_jute_decoder)
    assert feed(connection, first) == []
    assert connection.state is ServerState.FOREIGN


def test_equal_headers_give_equal_messages_only_without_attachments():
    client, found = ClientConnection(1000), []
    request = kb.FetchRequest(-1, -1, 0, 1, 1, 0, 0, -1, "", ())
    answers = [(1, b""), (1, b""), (2, b""), (2, b"a"), (2, b"b"), (2, b"")]
    for number, (end, records) in enumerate(answers, 1):
        client.request(kb.FETCH, request, "tag")
        answer = kb.FetchPartitionResponse("t", 0, 0, end, records=records)
        pieces = kb.FETCH.encode_response(number, 0, kb.FetchResponse(0, (answer,)), 1)
        (response,) = client.feed(b"".join(pieces))
        found += [(each.high_watermark, each.records) for each in response.message.partitions]
    assert found == answers
