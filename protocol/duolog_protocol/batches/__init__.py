"""Kafka's record batches: building, validation, decoding, compression."""
