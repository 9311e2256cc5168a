"""Connections of clients and to other brokers: codecs, limits, the order of responses."""
