"""Asks a broker which API versions, features and settings it offers, and how it rejects others."""

import asyncio
from typing import Any

from tests.oracle.kafka.wire import CLOSED, Link, request_of

TOPIC, GROUP = 2, 32
NAME = "offers"
NEWER_SETTINGS = (
    (TOPIC, "compression.zstd.level", "5"),
    (TOPIC, "no.such.setting", "5"),
    (GROUP, "consumer.session.timeout.ms", "50000"),
    (GROUP, "share.isolation.level", "read_committed"),
    (GROUP, "no.such.setting", "5"),
)


async def ask(port: int, api: str, version: int, /, **fields: Any) -> Any:
    """Return the response, or a text if the broker closes the connection."""
    link = await Link.open(port)
    try:
        return await link.send(request_of(api, version, fields))
    finally:
        link.close()


async def _create(port: int, name: str, *configs: dict) -> Any:
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "configs": list(configs)}
    return (await ask(port, "CreateTopics", 5, topics=[topic], timeout_ms=60_000)).topics[0]


async def _describe(port: int, kind: int) -> Any:
    resource = {"resource_type": kind, "resource_name": NAME, "configuration_keys": None}
    response = await ask(port, "DescribeConfigs", 4, resources=[resource])
    return response if isinstance(response, str) else response.results[0]


async def _alter(port: int, kind: int, name: str, value: str) -> Any:
    change = {"name": name, "config_operation": 0, "value": value}
    resource = {"resource_type": kind, "resource_name": NAME, "configs": [change]}
    response = await ask(port, "IncrementalAlterConfigs", 1, resources=[resource])
    return response if isinstance(response, str) else response.responses[0]


def _error(result: Any) -> list:
    return [-1, result] if isinstance(result, str) else [result.error_code, result.error_message]


async def refused_produce_versions(port: int) -> list[int]:
    """Return those of the oldest versions of Produce for which the broker closes the connection."""
    refused = []
    topics = [{"name": "missing", "partition_data": [{"index": 0, "records": b""}]}]
    for version in range(4):
        response = await ask(port, "Produce", version, acks=1, topic_data=topics)
        if isinstance(response, str) and response == CLOSED:
            refused.append(version)
    return refused


async def offers_of(port: int) -> dict[str, Any]:
    """Return the answers of the broker at this port."""
    async with asyncio.timeout(120):
        while (topic := await _describe(port, TOPIC)).error_code:
            await _create(port, NAME)
    group = await _describe(port, GROUP)
    errors = {"describe a group's settings": _error(group)}
    for kind, name, value in NEWER_SETTINGS:
        errors[f"set {name} of resource {kind}"] = _error(await _alter(port, kind, name, value))
        if kind == TOPIC:
            created = await _create(port, name, {"name": name, "value": value})
            errors[f"create a topic with {name}"] = _error(created)
    listed = (await ask(port, "ApiVersions", 0)).api_keys
    apis = {each.api_key: [each.min_version, each.max_version] for each in listed}
    software = {"client_software_name": "oracle", "client_software_version": "1"}
    hello = await ask(port, "ApiVersions", min(apis[18][1], 4), **software)
    return {
        "apis": {str(key): apis[key] for key in sorted(apis)},
        "supported": {x.name: [x.min_version, x.max_version] for x in hello.supported_features},
        "finalized": {x.name: x.max_version_level for x in hello.finalized_features},
        "topic_settings": sorted(each.name for each in topic.configs),
        "group_settings": sorted(each.name for each in getattr(group, "configs", ())),
        "errors": errors,
    }
