"""Recognizes legacy producers, which lose records when a partition makes them retry a batch.

A partition that doesn't know a producer normally rejects its batch once, to keep the batches in
order. KafkaJS and Sarama before 1.47 then mix up their sequence numbers, so they are exempt. They
send Produce version 7 at most. librdkafka 2.3 also sends version 7, but needs the rejection, so its
name in ApiVersions (KIP-511) decides.
"""

from typing import Final

from duolog_protocol.apis import ApiVersionsRequest

LAST_LEGACY_PRODUCE: Final = 7
"""The highest version of Kafka's Produce that a legacy producer sends."""


def names_librdkafka(request: ApiVersionsRequest) -> bool:
    """Return whether a client calls itself librdkafka, or one of the bindings of that library."""
    software = f"{request.client_software_name} {request.client_software_version}"
    return "rdkafka" in software or software.startswith("confluent-kafka")
