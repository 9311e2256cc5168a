"""A schema registry with Confluent's REST API. Its state is in the topic `_schemas`."""
