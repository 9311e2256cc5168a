"""Reads Kafka's `server.properties`, JAAS settings and variables into a `BrokerConfig`."""
