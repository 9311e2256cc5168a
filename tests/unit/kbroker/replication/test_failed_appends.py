"""A failed write leaves its producer free to send the batch again."""

import errno
from unittest.mock import Mock

import pytest

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.disk.files import RealFile

from .replica_support import ReplicaHost, encode

pytestmark = pytest.mark.one_loop


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (OSError(errno.ENOSPC, "no space"), KafkaErrorCode.KAFKA_STORAGE_ERROR),
        (ValueError("wrong"), KafkaErrorCode.UNKNOWN_SERVER_ERROR),
    ],
)
async def test_a_failed_append_does_not_use_up_its_sequence(tmp_path, monkeypatch, error, code):
    def fail(_file, data, position):
        raise error

    world, producer = ReplicaHost(tmp_path), {"producer_id": 1, "producer_epoch": 0}
    await world.lead(0)
    assert world.produce(b"a", base_sequence=0, **producer).error_code == 0
    with monkeypatch.context() as patch:
        patch.setattr(RealFile, "pwrite", fail)
        assert world.produce(b"x", base_sequence=1, **producer).error_code == code
    assert world.produce(b"b", base_sequence=1, **producer).base_offset == 1
    assert world.read() == [b"a", b"b"]
    world.kill()


@pytest.mark.parametrize("cause", ["full disk", "handover", "no replica"])
async def test_the_batch_after_a_failed_one_gets_the_same_error(tmp_path, monkeypatch, cause):
    """After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would store other batches twice."""

    def send(sequence):
        batch = encode(b"a", producer_id=1, producer_epoch=0, base_sequence=sequence)
        return world.replicas.append_to(replica.key, batch, -1, None).error_code

    world = ReplicaHost(tmp_path)
    await world.lead(0)
    [replica] = world.replicas.replicas
    assert send(0) == 0

    code = KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    with monkeypatch.context() as patch:
        if cause == "full disk":
            code = KafkaErrorCode.KAFKA_STORAGE_ERROR
            patch.setattr(RealFile, "pwrite", Mock(side_effect=OSError(errno.ENOSPC, "no space")))
        elif cause == "handover":
            patch.setattr(world.replicas, "_is_stopping", True)
        else:
            patch.delitem(world.replicas.table.replicas, replica.key)
        send(1)

    assert [send(2), send(1), send(2)] == [code, 0, 0]
    world.kill()
