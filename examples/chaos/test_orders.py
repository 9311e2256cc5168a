"""A shop places orders with confluent-kafka. Bug: its producer is not idempotent.

If a response is lost, the producer sends the order again, and the broker stores it twice.
`FIXED=1` selects the corrected program.
"""

import os

import pytest
from confluent_kafka import Producer

IS_FIXED = bool(os.environ.get("FIXED"))


def place(servers, orders):
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": IS_FIXED})
    for order in orders:
        producer.produce("orders", order)
    assert producer.flush(30) == 0


@pytest.mark.duolog(topics={"orders": 1})
def test_each_order_is_stored_once(duolog_cluster):
    place(duolog_cluster.bootstrap_servers, [b"2 chairs"])
    assert [each.value for each in duolog_cluster.records("orders")] == [b"2 chairs"]
