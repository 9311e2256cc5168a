"""Produce requests of one turn of the event loop share their writes."""

import pytest

from duolog_protocol.broker.broker_messages import ProducePartition, ProduceRequest
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import DiskFullError
from kbroker.server.apis.data_apis import LONE_RUNS, RUN_BYTES
from kbroker.storage.log import Log

from .replica_support import Broker, encode
from .replication_support import Context

pytestmark = pytest.mark.one_loop


@pytest.fixture
async def broker(tmp_path, monkeypatch):
    found, append = Broker(tmp_path), Log.append
    await found.lead(0)
    found.replicas.defer, found.writes = found.deferred.append, []

    def noting(log, batches, headers, **keywords):
        found.writes.append(len(headers))
        if b"full" in batches[0]:
            raise DiskFullError("no space")
        if b"wrong" in batches[0]:
            raise ValueError("wrong")
        assert b"bug" not in batches[0]
        return append(log, batches, headers, **keywords)

    monkeypatch.setattr(Log, "append", noting)
    yield found
    found.kill()


def send(broker, batch, partition=0, acks=-1):
    context = Context()
    broker.apis.on_produce(
        context, ProduceRequest(None, acks, 1000, (ProducePartition("t", partition, batch),))
    )
    return context


def of(producer_id, sequence, value):
    return encode(value, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)


async def test_each_batch_of_a_run_gets_the_result_that_it_would_get_alone(broker):
    batches = [of(1, 0, b"a"), encode(b"b", b"c"), encode(b"x")[:-1] + b"!", of(2, 0, b"d")]
    batches += [of(1, 0, b"a"), of(2, 1, b"e"), of(2, 5, b"x"), of(1, 1, b"f")]
    sent = [send(broker, each) for each in batches]
    broker.deferred.pop()()
    assert [each.code for each in sent] == [0, 0, 2, 0, 0, 0, 45, 0]
    assert [each.answers[0].partitions[0].base_offset for each in sent] == [
        0,
        1,
        -1,
        3,
        0,
        4,
        -1,
        5,
    ]
    assert (b"".join(broker.read()), broker.writes) == (b"abcdef", [3, 1, 1])


@pytest.mark.parametrize(
    ("value", "code"),
    [
        (b"full", KafkaErrorCode.KAFKA_STORAGE_ERROR),
        (b"wrong", KafkaErrorCode.UNKNOWN_SERVER_ERROR),
    ],
)
async def test_a_failed_write_refuses_all_its_batches_and_no_others(broker, value, code):
    sent = [
        send(broker, encode(value)),
        send(broker, encode(b"a"), 1),
        send(broker, of(1, 0, b"b")),
    ]
    broker.deferred.pop()()
    assert ([each.code for each in sent], broker.read()) == ([code, 0, code], [])


async def test_a_failed_assertion_leaves_no_producer_waiting(broker, monkeypatch):
    closed = []
    monkeypatch.setattr(Context, "close", lambda context, _reason: closed.append(context))
    sent = [send(broker, encode(b"bug")), send(broker, encode(b"a"), 1)]
    with pytest.raises(AssertionError):
        broker.deferred.pop()()
    assert closed == sent


@pytest.mark.parametrize(("size_bytes", "acks"), [(1, 0), (RUN_BYTES, 1)])
async def test_a_request_that_ends_a_run_keeps_the_order(broker, size_bytes, acks):
    send(broker, encode(b"a"))
    send(broker, encode(b"b" * size_bytes), acks=acks)
    assert broker.read() == [b"a", b"b" * size_bytes]


async def test_a_single_producer_does_not_wait_until_others_appear(broker):
    for _ in range(LONE_RUNS + 1):
        send(broker, encode(b"a"))
        broker.deferred.pop()()
    codes = [send(broker, encode(b"a")).code for _ in range(LONE_RUNS + 1)]
    assert codes == [0] * (LONE_RUNS - 1) + [None, None]
    broker.deferred.pop()()
    assert send(broker, encode(b"a")).code is None
