"""The comparison of kbroker with Apache Kafka; docs/internals/testing.md describes it."""

import warnings

# kafka-python loads its schemas with a deprecated function, and pytest makes warnings errors.
with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
    import kafka.protocol.sasl  # noqa: F401
