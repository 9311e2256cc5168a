"""The batches of coordinators."""

from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT
from duolog_protocol.batches.records import BatchBuilder
from kbroker.coordinator.pure.record_batches import encode_batch, record_ends


def test_a_batch_equals_that_of_the_general_builder() -> None:
    records = [(b"k" * size, b"v" * size**2 if size % 7 != 1 else None) for size in range(100)]
    builder = BatchBuilder()
    for key, value in records:
        builder.append(1234, key, value)
    assert encode_batch(record_ends(records), 1234, None) == builder.build()
    in_transaction = builder.build(producer_id=0, producer_epoch=0, attributes=TRANSACTIONAL_BIT)
    assert encode_batch(record_ends(records), 1234, (0, 0)) == in_transaction
