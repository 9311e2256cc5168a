"""Nodes from Kafka's settings, for the tests of their conversion."""

from duolog_cluster.launch.node import Node
from kbroker.settings.kafka_config import KafkaSettings

from .process_support import pairs

THREE = "node.id=0 controller.quorum.voters=2@localhost:3,0@localhost:1,1@localhost:2"


def node_of(text, data):
    return Node(KafkaSettings({"log.dirs": str(data)} | pairs(text)), [], {})
