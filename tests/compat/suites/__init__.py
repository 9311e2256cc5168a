"""The parts that `kafka_suite` and `zookeeper_suite` have in common."""
