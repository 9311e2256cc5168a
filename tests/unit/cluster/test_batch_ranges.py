"""A stored batch yields only the records of the wanted range."""

import pytest

from duolog import TopicPartition
from duolog_cluster.operations.records.windows import Batch
from duolog_protocol.batches.batch_headers import read_header
from duolog_protocol.batches.records import BatchBuilder


@pytest.mark.parametrize(
    ("start", "end", "offsets"), [(0, 3, [0, 1, 2]), (0, 2, [0, 1]), (1, 3, [1, 2]), (1, 2, [1])]
)
def test_a_range_that_lacks_one_record_of_a_batch_cuts_it(start, end, offsets):
    builder = BatchBuilder()
    for value in (b"a", b"b", b"c"):
        builder.append(0, None, value)
    data = builder.build()

    batch = Batch(TopicPartition("t", 0), data, 0, read_header(data), start, end, "")
    assert batch.is_whole == (len(offsets) == 3)
    assert list(batch.columns().offsets) == offsets
