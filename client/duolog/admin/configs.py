"""The operations of `Admin` that change the settings of topics, groups and brokers.

The module also has the operation that describes the settings of brokers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from duolog_protocol.broker import admin_messages as am
from duolog_protocol.errors import broker_error

from ..arguments import entries
from ..values import AppendValue, BrokerConfigValue, SubtractValue
from .calls import Caller

SettingChange = str | int | float | bool | AppendValue | SubtractValue | None
"""A new value of a setting; None restores the default."""
ALL_BROKERS: Final = ""


async def alter_configs(
    self: Caller,
    topics: Mapping[str, Mapping[str, SettingChange]],
    *,
    timeout: float | None = None,
    validate_only: bool = False,
) -> None:
    """Change settings of topics: `{"orders": {"retention.ms": 60_000, "segment.ms": None}}`.

    None restores the default of a setting; settings that are not named keep their values. For a
    setting that is a list, `AppendValue` and `SubtractValue` change single elements. Raises
    InvalidConfigError and UnknownTopicOrPartitionError.
    """
    timeout_ms = self._calls.timeout_ms(timeout)
    resources = [
        _altered(am.ResourceType.TOPIC, name, changes)
        for name, changes in entries("topics", topics)
    ]
    request = am.AlterConfigsRequest(tuple(resources), validate_only, False)
    _raise_first(await self._calls.controller(am.ALTER_CONFIGS, request, timeout_ms))


async def alter_group_configs(
    self: Caller,
    groups: Mapping[str, Mapping[str, SettingChange]],
    *,
    timeout: float | None = None,
    validate_only: bool = False,
) -> None:
    """Change settings of groups: `{"workers": {"share.auto.offset.reset": "earliest"}}`.

    A group need not exist. The values are as in `alter_configs`. Raises InvalidConfigError.
    """
    resources = [_altered(am.ResourceType.GROUP, *each) for each in entries("groups", groups)]
    request = am.AlterConfigsRequest(tuple(resources), validate_only, False)
    _raise_first(
        await self._calls.controller(am.ALTER_CONFIGS, request, self._calls.timeout_ms(timeout))
    )


async def alter_broker_configs(
    self: Caller,
    brokers: Mapping[int | None, Mapping[str, SettingChange]],
    *,
    timeout: float | None = None,
    validate_only: bool = False,
) -> None:
    """Change settings of running brokers: `{1001: {"log.retention.ms": 60_000}}`.

    The key None changes a setting for all brokers. The values are as in `alter_configs`. Raises
    InvalidRequestError if a setting can only change with a restart.
    """
    for broker_id, changes in entries("brokers", brokers):
        name = ALL_BROKERS if broker_id is None else str(broker_id)
        resource = _altered(am.ResourceType.BROKER, name, changes)
        request = am.AlterConfigsRequest((resource,), validate_only, False)
        if broker_id is None:
            response = await self._calls.controller(
                am.ALTER_CONFIGS, request, self._calls.timeout_ms(timeout)
            )
        else:
            response = await self._calls.node(broker_id, am.ALTER_CONFIGS, request, timeout)
        _raise_first(response)


async def describe_broker_configs(
    self: Caller, broker_ids: int | Iterable[int] | None = None, *, timeout: float | None = None
) -> dict[int, dict[str, BrokerConfigValue]]:
    """Return all settings of brokers, as broker id -> name -> value. None means all brokers."""
    found: dict[int, dict[str, BrokerConfigValue]] = {}
    for node_id in await self._calls.broker_ids(broker_ids, timeout):
        resource = am.ConfigResource(am.ResourceType.BROKER, str(node_id), None)
        request = am.DescribeResourcesRequest((resource,), False, True)
        response: am.DescribeResourcesResponse = await self._calls.node(
            node_id, am.DESCRIBE_RESOURCES, request, timeout
        )
        for result in response.resources:
            if result.error_code:
                raise broker_error(result.error_code, result.error_message or "")
            found[node_id] = {each.name: _broker_value(each) for each in result.configs}
    return found


def _altered(
    kind: am.ResourceType, name: str, changes: Mapping[str, SettingChange]
) -> am.AlteredResource:
    return am.AlteredResource(
        int(kind), name, tuple([_change(setting, value) for setting, value in changes.items()])
    )


def _change(name: str, value: SettingChange) -> am.ConfigChange:
    if value is None:
        return am.ConfigChange(name, int(am.ConfigOperation.DELETE), None)
    operation = am.ConfigOperation.SET
    if isinstance(value, AppendValue):
        operation, value = am.ConfigOperation.APPEND, value.value
    elif isinstance(value, SubtractValue):
        operation, value = am.ConfigOperation.SUBTRACT, value.value
    return am.ConfigChange(name, int(operation), setting_text(value))


def setting_text(value: str | int | float | bool) -> str:
    """Return the value of a setting as the broker reads it."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _broker_value(found: am.DescribedConfig) -> BrokerConfigValue:
    sources = {int(each): each.name.lower() for each in am.ConfigSource}
    return BrokerConfigValue(
        found.value or "",
        found.source == am.ConfigSource.DEFAULT_CONFIG,
        found.documentation or "",
        found.is_read_only,
        sources.get(found.source, "unknown"),
    )


def _raise_first(response: am.AlterConfigsResponse) -> None:
    for result in response.resources:
        if result.error_code:
            raise broker_error(result.error_code, result.error_message or f"{result.name!r}")
