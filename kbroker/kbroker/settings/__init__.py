"""Reads `server.properties`, JAAS settings and environment variables into a `BrokerConfig`."""
