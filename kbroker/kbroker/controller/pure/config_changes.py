"""Computes the new settings of a resource from an (Incremental)AlterConfigs request. No I/O.

Source: Kafka `ConfigAdminManager.prepareIncrementalConfigs`.
"""

from collections.abc import Callable, Mapping, Sequence

from duolog_protocol.broker.admin_messages import ConfigChange, ConfigOperation, ConfigType
from duolog_protocol.errors import InvalidConfigError, InvalidRequestError

from ...metadata.setting_types import elements


def changed_settings(
    current: Mapping[str, str],
    changes: Sequence[ConfigChange],
    *,
    is_replacing: bool,
    type_of: Callable[[str], ConfigType],
    defaults: Mapping[str, str],
) -> dict[str, str]:
    """Return the settings after a request to alter configs. Does not check the new values.

    With `is_replacing` (AlterConfigs), the changes replace all current settings; otherwise
    (IncrementalAlterConfigs) they modify them. `defaults` has the initial value of a list that is
    not set yet, for changes that append to it or subtract from it. Raises InvalidRequestError,
    InvalidConfigError, and ConfigError from `type_of`.
    """
    names = [change.name for change in changes]
    if len(set(names)) != len(names):
        raise InvalidRequestError("Error due to duplicate config keys")
    nulls = [change.name for change in changes if change.value is None and not _is_deletion(change)]
    if nulls:
        raise InvalidRequestError(f"Null value not supported for : {', '.join(nulls)}")

    settings = {} if is_replacing else dict(current)
    for name, operation, value in changes:
        text = value or ""
        match operation:
            case ConfigOperation.SET:
                settings[name] = text
            case ConfigOperation.DELETE:
                settings.pop(name, None)
            case ConfigOperation.APPEND | ConfigOperation.SUBTRACT:
                verb = ConfigOperation(operation).name.lower()
                if type_of(name) is not ConfigType.LIST:
                    raise InvalidConfigError(
                        f"Config value {verb} is not allowed for config key: {name}"
                    )
                old = elements(settings.get(name, defaults.get(name, "")))
                given = elements(text)
                if operation == ConfigOperation.APPEND:
                    new = old + [item for item in given if item not in old]
                else:
                    new = [item for item in old if item not in given]
                settings[name] = ",".join(new)
            case _:
                raise InvalidRequestError(f"Unknown operations type {operation}")
    return settings


def _is_deletion(change: ConfigChange) -> bool:
    return change.operation == ConfigOperation.DELETE
