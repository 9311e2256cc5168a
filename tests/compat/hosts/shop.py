"""The program that runs under each host: a producer, a group and a caught error."""

import sys

from duolog import BlockingConsumer, BlockingProducer, Error

CLUSTER = {"security": "SASL_SSL", "topics": {"orders": 1}}
_COMPILED = (
    "duolog.producer.pure.accumulator",
    "duolog_protocol.native.schema",
    "kbroker.storage.log",
)


def work(cluster):
    with BlockingProducer(**cluster.client_settings()) as producer:
        producer.send_and_wait("orders", b"chair")
        try:
            producer.send_and_wait("orders", bytes(3_000_000))
        except Error as error:
            refusal = type(error).__name__
    group = {"group_id": "shop", "auto_offset_reset": "earliest"}
    with BlockingConsumer("orders", **group, **cluster.client_settings()) as consumer:
        value = consumer.getone(timeout=30).value
        consumer.commit()
    cluster.wait_consumed("shop", "orders")
    forms = {_form_of(sys.modules[name]) for name in _COMPILED}
    print("shop:", value.decode(), refusal, *sorted(forms), "code")


def _form_of(module):
    return "compiled" if module.__file__.endswith(".so") else "interpreted"


def main(**options):
    from duolog_cluster.testing import BlockingCluster

    with BlockingCluster(**CLUSTER, **options) as cluster:
        work(cluster)
