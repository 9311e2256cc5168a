"""The operations of `Admin` that change the settings of topics, groups and brokers.

The module also has the operation that describes the settings of brokers.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from duolog_protocol.broker import admin_messages as am
from duolog_protocol.errors import Error, broker_error

from ..arguments import entries, flag, one_name
from ..brokers.outcomes import Outcomes
from ..values import AppendValue, BrokerConfigValue, SubtractValue
from .calls import Caller

SettingChange = str | int | float | bool | AppendValue | SubtractValue | None
"""A new value of a setting; None restores the default."""
ALL_BROKERS: Final = ""
_SOURCES: Final[dict[int, int]] = {
    am.ResourceType.TOPIC: am.ConfigSource.TOPIC_CONFIG,
    am.ResourceType.GROUP: am.ConfigSource.DYNAMIC_GROUP_CONFIG,
    am.ResourceType.BROKER: am.ConfigSource.DYNAMIC_BROKER_CONFIG,
}
"""The source of a value that was set for one resource."""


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
    resources = [_altered(am.ResourceType.TOPIC, *each) for each in entries("topics", topics)]
    await _alter(self, {None: resources}, validate_only, timeout)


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
    await _alter(self, {None: resources}, validate_only, timeout)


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
    by_broker: dict[int | None, list[am.AlteredResource]] = {}
    for given_id, changes in entries("brokers", brokers):
        broker_id = None if given_id is None else int(given_id)
        name = ALL_BROKERS if broker_id is None else str(broker_id)
        by_broker[broker_id] = [_altered(am.ResourceType.BROKER, name, changes)]
    await _alter(self, by_broker, validate_only, timeout)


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
    subject = kind.name.lower()
    wanted = [_change(*each) for each in entries(f"the settings of a {subject}", changes)]
    return am.AlteredResource(int(kind), one_name(subject, name), tuple(wanted))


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


async def _alter(
    self: Caller,
    by_broker: Mapping[int | None, list[am.AlteredResource]],
    validate_only: bool,
    timeout: float | None,
) -> None:
    """Send changes to brokers, or for None to the controller, and wait until reads show them."""
    validate_only = flag("validate_only", validate_only)
    with Outcomes(is_write=not validate_only) as outcomes:
        for broker_id, resources in by_broker.items():
            request = am.AlterConfigsRequest(tuple(resources), validate_only, False)
            try:
                response = await self._calls.query(am.ALTER_CONFIGS, request, timeout, broker_id)
            except Error as error:
                outcomes.fail("" if broker_id is None else f"broker {broker_id}", error)
                continue

            changed = {resource.name: resource for resource in resources}
            for result in response.resources:
                if not outcomes.add(repr(result.name), result.error_code, result.error_message):
                    changed.pop(result.name, None)

            if changed and not validate_only:
                wanted = [
                    am.ConfigResource(kind, name, tuple([change.name for change in changes]))
                    for kind, name, changes in changed.values()
                ]
                read = am.DescribeResourcesRequest(tuple(wanted), False, False)
                await self._calls.until_current(
                    am.DESCRIBE_RESOURCES,
                    read,
                    partial(_shows_all, changed),
                    self._calls.timeout_ms(timeout),
                    broker_id,
                )


def _shows_all(changed: dict[str, am.AlteredResource], found: am.DescribeResourcesResponse) -> bool:
    for resource in found.resources:
        if resource.error_code:  # a user who may change settings need not be allowed to read them
            continue
        source = _SOURCES[resource.resource_type]
        if resource.name == ALL_BROKERS:
            source = am.ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG
        own = {config.name: config.value for config in resource.configs if config.source == source}
        if not all(_shows(change, own) for change in changed[resource.name].changes):
            return False
    return True


def _shows(change: am.ConfigChange, own: dict[str, str | None]) -> bool:
    """Return whether a change is among the values that a resource does not inherit."""
    if change.value is None or change.name not in own:
        return (change.value is None) == (change.name not in own)
    if (value := own[change.name]) is None:  # a password
        return True
    wanted, shown = elements_of(change.value), elements_of(value)
    if change.operation == am.ConfigOperation.SUBTRACT:
        return wanted.isdisjoint(shown)
    return wanted <= shown if change.operation == am.ConfigOperation.APPEND else wanted == shown


def elements_of(value: str) -> set[object]:
    """A broker shows a value in its own spelling, such as 1.0 for 1."""
    with suppress(ValueError):
        return {float(value)}
    return {element.strip().lower() for element in value.split(",")}
