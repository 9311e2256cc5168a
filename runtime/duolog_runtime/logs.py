"""Structured logs of the daemons: the `Logger` interface, implemented with structlog.

This module owns the conversion of an event to a line on stderr: JSON, or formatted text if stderr
is a terminal. The name of an event is a string literal of a noun and a participle, such as
`isr_shrunk`; values are keyword arguments. Loggers are passed to constructors. There is no global
state, and structlog's global configuration is not changed. The client library does not use this
module.

The import of structlog takes longer than the start of a daemon. The first debug and info events are
therefore stored with their timestamps until `DaemonLogs.open()`, which the daemon calls after its
start. structlog is imported earlier if a warning or an error is logged, or if more than MAX_WAITING
events are stored.
"""

import sys
from collections.abc import MutableMapping
from datetime import UTC, datetime
from typing import Any, Final, Protocol, TextIO

from duolog_protocol.errors import ConfigError
from duolog_protocol.remedies import SOME_ADDRESS, Context, render

from .clocks import Clock, RealClock
from .descriptors import with_descriptor
from .log_summary import PartitionBurst

LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40}
_WITH_ADVICE: Final = ("advice", "hint", "problem", "reason", "remedy")
MAX_WAITING: Final = 200
"""Maximum number of events stored until structlog is loaded."""


class Logger(Protocol):
    """Interface of a logger. Pass an exception as the value `exc_info`."""

    def debug(self, event: str, /, **values: Any) -> None:
        """Log a detail, such as a single message."""
        ...

    def info(self, event: str, /, **values: Any) -> None:
        """Log a change of a role, a membership, an ISR or a file."""
        ...

    def warning(self, event: str, /, **values: Any) -> None:
        """Log a problem from which the daemon recovers without help."""
        ...

    def error(self, event: str, /, **values: Any) -> None:
        """Log a problem that needs the attention of an operator."""
        ...

    def bind(self, **values: Any) -> Logger:
        """Return a logger that adds these values to each event."""
        ...


class DaemonLogs:
    """The log output of a process. Creates its loggers."""

    def __init__(
        self,
        level: str = "info",
        *,
        stream: TextIO | None = None,
        pretty: bool | None = None,
        clock: Clock | None = None,
    ) -> None:
        """Log events of at least `level` to `stream` (default: stderr).

        `pretty` selects formatted text instead of JSON; default: only if `stream` is a terminal.
        """
        if level not in LEVELS:
            raise ConfigError("log_level", level, f"must be one of {', '.join(LEVELS)}")
        self.level = LEVELS[level]
        self._stream = sys.stderr if stream is None else stream
        self._pretty = self._stream.isatty() if pretty is None else pretty
        self._clock = RealClock() if clock is None else clock
        self._waiting: list[tuple[_DaemonLogger, str, str, dict[str, Any]]] = []
        self._base: Any = None
        self.context = Context(("-b", SOME_ADDRESS), ("-z", SOME_ADDRESS))
        """How to word advice. A server cannot know at which address its operator reaches it."""
        self.lost_count = 0
        """Number of lines that could not be written. The daemon continues without them."""
        self._burst = PartitionBurst(self._summarize)

    def logger(self, **values: Any) -> Logger:
        """Return a logger that adds these values to each event."""
        return _DaemonLogger(self, values)

    def open(self) -> None:
        """Load structlog and write the stored events.

        Idempotent. Blocks for tens of milliseconds.
        """
        if self._base is None:
            self._base = with_descriptor(self._configured)
            waiting, self._waiting = self._waiting, []
            for each in waiting:
                self._write(*each)

    def close(self) -> None:
        """Write the stored events before the process ends. Idempotent."""
        self._burst.end()
        if self._waiting:
            self.open()

    def note_info(self, event: str, values: dict[str, Any]) -> bool:
        """Count an event for the next summary, and return whether it also gets its own line."""
        if "topic" not in values or "partition" not in values:
            return True
        is_summarized = self._burst.add(event, values["topic"], values["partition"])

        # Programs read the JSON lines, so only a terminal loses any.
        return not (is_summarized and self._pretty and self.level > LEVELS["debug"])

    def _summarize(self, partitions_count: int, events: dict[str, int]) -> None:
        self.logger(service="kbroker").info(
            "partitions_changed", partitions=partitions_count, events=events
        )

    def emit(self, logger: _DaemonLogger, method: str, event: str, values: dict[str, Any]) -> None:
        """Write or store an event whose level is high enough."""
        for key in _WITH_ADVICE:
            if isinstance(text := values.get(key), str):
                values[key] = render(text, self.context)

        if self._base is None:
            if method in {"debug", "info"} and len(self._waiting) < MAX_WAITING:
                self._waiting.append((logger, method, event, {"timestamp": self._now(), **values}))
                return
            self.open()
        self._write(logger, method, event, values)

    def _write(
        self, logger: _DaemonLogger, method: str, event: str, values: dict[str, Any]
    ) -> None:
        bound = logger.bound
        if bound is None:
            bound = logger.bound = self._base.bind(**logger.values)
        try:
            getattr(bound, method)(event, **values)
        except OSError, ValueError:  # ValueError: the stream is closed
            self.lost_count += 1

    def _configured(self) -> Any:
        # structlog would import rich for tracebacks that are not used; that triples its load time.
        is_hidden = sys.modules.setdefault("rich", None) is None  # type: ignore[arg-type]
        try:
            import structlog
        finally:
            if is_hidden:
                del sys.modules["rich"]

        exceptions: list[Any]
        renderer: Any
        if self._pretty:
            exceptions = []
            renderer = structlog.dev.ConsoleRenderer(
                exception_formatter=structlog.dev.plain_traceback
            )
        else:
            exceptions = [structlog.processors.format_exc_info]
            renderer = structlog.processors.JSONRenderer()
        return structlog.wrap_logger(
            structlog.WriteLogger(self._stream),
            processors=[structlog.processors.add_log_level, self._stamp, *exceptions, renderer],
            wrapper_class=structlog.make_filtering_bound_logger(0),
            cache_logger_on_first_use=True,
        ).bind()

    def _stamp(
        self, _: Any, __: str, event_dict: MutableMapping[str, Any]
    ) -> MutableMapping[str, Any]:
        timestamp = event_dict.get("timestamp") or self._now()
        first = {"timestamp": timestamp, "level": event_dict["level"], "event": event_dict["event"]}
        return first | dict(event_dict)

    def _now(self) -> str:
        moment = datetime.fromtimestamp(self._clock.wall_ms() / 1000, UTC)
        return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class _DaemonLogger:
    """A logger of `DaemonLogs`. Creates its structlog logger with the first line."""

    __slots__ = ("_logs", "bound", "values")

    def __init__(self, logs: DaemonLogs, values: dict[str, Any]) -> None:
        self._logs = logs
        self.values = values
        self.bound: Any = None

    def debug(self, event: str, /, **values: Any) -> None:
        if self._logs.level <= 10:
            self._logs.emit(self, "debug", event, values)

    def info(self, event: str, /, **values: Any) -> None:
        if self._logs.level <= 20 and self._logs.note_info(event, self.values | values):
            self._logs.emit(self, "info", event, values)

    def warning(self, event: str, /, **values: Any) -> None:
        if self._logs.level <= 30:
            self._logs.emit(self, "warning", event, values)

    def error(self, event: str, /, **values: Any) -> None:
        self._logs.emit(self, "error", event, values)

    def bind(self, **values: Any) -> Logger:
        return _DaemonLogger(self._logs, {**self.values, **values})


def set_level(log: Logger, level: str) -> None:
    """Change the level of the whole process, if `log` is a logger of `DaemonLogs`."""
    if isinstance(log, _DaemonLogger):
        log._logs.level = LEVELS[level]


class RecordingLogger:
    """Stores events instead of writing them. Tests use events to check that code was executed."""

    def __init__(self, values: dict[str, Any] | None = None) -> None:
        self._values = values or {}
        self.records: list[tuple[str, str, dict[str, Any]]] = []
        """(level, event, values), shared with all loggers created by `bind`."""
        self.echo: Logger | None = None
        """A logger that also gets each event."""

    @property
    def events(self) -> list[str]:
        """Names of all events so far."""
        return [event for _, event, _ in self.records]

    def debug(self, event: str, /, **values: Any) -> None:
        self._record("debug", event, self._values | values)

    def info(self, event: str, /, **values: Any) -> None:
        self._record("info", event, self._values | values)

    def warning(self, event: str, /, **values: Any) -> None:
        self._record("warning", event, self._values | values)

    def error(self, event: str, /, **values: Any) -> None:
        self._record("error", event, self._values | values)

    def bind(self, **values: Any) -> Logger:
        bound = RecordingLogger({**self._values, **values})
        bound.records, bound.echo = self.records, self.echo
        return bound

    def _record(self, level: str, event: str, values: dict[str, Any]) -> None:
        self.records.append((level, event, values))
        if self.echo is not None:
            getattr(self.echo, level)(event, **values)
