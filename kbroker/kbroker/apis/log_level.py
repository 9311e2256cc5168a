"""Lets DescribeConfigs and IncrementalAlterConfigs read and change the broker's logging level.

The config resource is BROKER_LOGGER, and it has one logger, `root`. A restart resets the level.

Source: KIP-412; Kafka `RuntimeLoggerManager`.
"""

from typing import Final

from duolog_protocol.broker.admin_messages import AlteredResource, ConfigOperation
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError
from duolog_runtime.logs import Logger, set_level

ROOT: Final = "root"
_LEVELS: Final = {
    "TRACE": "debug",
    "DEBUG": "debug",
    "INFO": "info",
    "WARN": "warning",
    "ERROR": "error",
    "FATAL": "error",
}


class LogLevel:
    """The level of this broker's log, by log4j's name."""

    def __init__(self, log: Logger, level: str) -> None:
        """`level` is the setting `log_level`."""
        self._log = log
        self.name = "WARN" if level == "warning" else level.upper()

    def alter(self, resource: AlteredResource, *, validate_only: bool) -> None:
        """Apply the changes of a request. Raises BrokerError."""
        name = self.name
        for change in resource.changes:
            if change.name != ROOT:
                text = f"logger {change.name[:200]!r} does not exist: the only logger is root"
                raise BrokerError(text, KafkaErrorCode.INVALID_CONFIG)
            if change.operation != ConfigOperation.SET:
                raise InvalidRequestError("the root logger's level supports only the SET operation")
            if change.value is None or change.value not in _LEVELS:
                text = f"log level {change.value!r:.200} must be one of {', '.join(_LEVELS)}"
                raise BrokerError(text, KafkaErrorCode.INVALID_CONFIG)
            name = change.value
        if name != self.name and not validate_only:
            self._log.warning("log_level_changed", new_level=name)
            self.name = name
            set_level(self._log, _LEVELS[name])
