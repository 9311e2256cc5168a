"""Starts the image with Testcontainers for Python. `check_testcontainers` describes the lines."""

import sys

from testcontainers.community.kafka import KafkaContainer

for mode in ("zookeeper", "kraft"):
    container = KafkaContainer(sys.argv[1])
    with container.with_kraft() if mode == "kraft" else container as kafka:
        print("READY", mode, kafka.get_bootstrap_server(), flush=True)
        sys.stdin.readline()
