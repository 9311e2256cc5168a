"""The client's end of ZooKeeper's protocol is the inverse of the server's."""

import contextlib
import random
from typing import Any

import pytest

from duolog_protocol.errors import RemoteProtocolError, RequestTooLargeError
from duolog_protocol.types import Stat
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.jute import encode_bytes, jute_hello
from duolog_protocol.zk.jute_connection import OPERATIONS, JuteConnection, read_connect
from zkserver.wire.jute_codec import JuteCodec
from zkserver.wire.jute_decoder import JuteDecoder

from .jute_samples import DIGEST, MULTI, SAMPLES

STAT = Stat(*range(1, 12))
NATIVE_KEYS = {zk.CREATE2_KEY: zk.CREATE.key, zk.GET_CHILDREN2_KEY: zk.GET_CHILDREN.key}
REQUESTS = [(NATIVE_KEYS.get(key, key), message) for _, key, message in SAMPLES]
RESULTS = [(1, 0, "/a/b1", None), (15, 0, "/c", STAT), (15, 0, "/t", STAT), (5, 0, None, STAT)]
RESULTS += [(2, 0, None, None), (13, 0, None, None)]
REPLIES: dict[int, Any] = {
    zk.CREATE.key: zk.CreateResponse("/é", STAT),
    zk.EXISTS.key: zk.StatResponse(STAT),
    zk.GET_DATA.key: zk.GetDataResponse(STAT, None),
    zk.SET_DATA.key: zk.StatResponse(STAT),
    zk.GET_ACL.key: zk.GetAclResponse(list(DIGEST), STAT),
    zk.SET_ACL.key: zk.StatResponse(STAT),
    zk.GET_CHILDREN.key: zk.GetChildrenResponse(STAT, ["a", "ü"]),
    zk.SYNC.key: zk.SyncResponse("/a"),
    zk.MULTI.key: zk.MultiResponse([zk.MultiResult(*each) for each in RESULTS]),
    zk.MULTI_READ.key: zk.MultiReadResponse(
        [zk.ReadResult(4, 0, b"x", STAT, None), zk.ReadResult(8, 0, None, None, b"a/b")]
    ),
    zk.RECONFIG.key: zk.GetDataResponse(STAT, b"server.1=a"),
    zk.SASL.key: zk.SaslToken(b"challenge"),
    zk.GET_EPHEMERALS.key: zk.GetEphemeralsResponse(["/e"]),
    zk.GET_ALL_CHILDREN_NUMBER.key: zk.GetAllChildrenNumberResponse(7),
    zk.WHO_AM_I.key: zk.WhoAmIResponse((zk.ClientIdentity("ip", "::1"),)),
}


def server() -> tuple[JuteDecoder, JuteCodec]:
    decoder, request = JuteDecoder(10_000), zk.ConnectRequest(5, 4000, 9, b"p" * 16, False)
    assert decoder.feed(encode_bytes(jute_hello(request, b"ignored"))) == [(1000, 0, request)]
    codec, accepted = JuteCodec(decoder), zk.ConnectResponse(4000, 9, b"p" * 16, False, -1)
    assert read_connect(codec.reply(zk.CONNECT.key, 0, 0, accepted)[4:]) == accepted
    codec.known_peer = True
    return decoder, codec


def test_each_operation_has_a_sample() -> None:
    assert OPERATIONS.keys() - dict(REQUESTS).keys() == {zk.PING.key, zk.CHECK.key}


@pytest.mark.parametrize(("key", "request_"), REQUESTS)
def test_the_server_reads_a_request_and_the_client_its_reply(key: int, request_: Any) -> None:
    (decoder, codec), rng = server(), random.Random(key)

    def sent() -> tuple[JuteConnection, bytes]:
        client = JuteConnection(9)
        return client, b"".join(client.request(zk.ZK_APIS[key], request_, "tag"))

    client, frame = sent()
    ((found_key, xid, found),) = decoder.feed(frame)
    assert (NATIVE_KEYS.get(found_key, found_key), found) == (key, request_)
    reply = REPLIES.get(key, zk.Empty())
    if getattr(request_, "ops", None) == ():
        reply = reply._replace(results=[])
    data = codec.reply(found_key, xid, 77, reply)
    assert [each[1:] for each in client.feed(data)] == [("tag", reply)]
    for _ in range(100):
        damaged = bytearray(data[4 : rng.choice([len(data), rng.randrange(5, len(data))])])
        damaged[rng.randrange(len(damaged))] = rng.choice([0, 1, 127, 128, 255])
        with contextlib.suppress(RemoteProtocolError):
            sent()[0].feed(encode_bytes(bytes(damaged)))


def test_a_created_znode_gets_the_stat_that_the_server_omits() -> None:
    client, codec = JuteConnection(9), server()[1]
    client.request(zk.MULTI, zk.MultiRequest((MULTI.ops[0]._replace(kind=15, flags=1),)), "tag")
    omitted = zk.MultiResponse([zk.MultiResult(*RESULTS[0])])
    (response,) = client.feed(codec.reply(zk.MULTI.key, 1, 77, omitted))
    assert response.message.results[0].stat == (77, 77, 0, 0, 0, 0, 0, 9, 2, 0, 77)


def test_a_request_over_the_limit_is_not_sent() -> None:
    with pytest.raises(RequestTooLargeError, match=r"has 101 bytes.* jute_max_buffer"):
        JuteConnection(9, 100).request(zk.SET_DATA, zk.SetDataRequest("/a", bytes(79), 0), "tag")
