"""kbroker: a Kafka broker that keeps its cluster's metadata in ZooKeeper (duolog's zkserver)."""

from duolog_protocol.compiled import find_binaries_first

find_binaries_first()
