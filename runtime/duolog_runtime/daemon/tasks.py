"""Runs the process of a daemon: event loop, signals, root task group, start message, exit code.

`run_daemon` is the only function that creates an event loop. On a stop signal it sets an asyncio
event. The `main` function of the daemon waits for that event, and then stops the parts of the
daemon in order. No asyncio task continues after that. The start message is a line of JSON on
stdout, which tells the parent process the daemon's addresses.
"""

import asyncio
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final

from duolog_protocol.errors import ConfigError, DataDirectoryError, Error

from ..descriptors import fill_standard_descriptors, hold_spares
from ..logs import DaemonLogs
from ..net.name_lookup import remembering_addresses
from ..supervision import TaskFailedError
from ..system import raise_file_limit, selector_loop_type
from ..system.owner import stop_with_owner
from ..system.signals import on_signals
from .heap import set_survivors_aside

LOOPS: Final = ("auto", "uvloop", "asyncio")
LOGS_OPEN_AFTER_S: Final = 0.5
"""Delay before the log library is loaded, which blocks the event loop for tens of milliseconds. A
daemon has normally started by then."""
STOP_SIGNALS: Final = ("SIGINT", "SIGTERM")

Main = Callable[[asyncio.TaskGroup, asyncio.Event], Coroutine[Any, Any, None]]


def refuse_optimized_python() -> None:
    """Exit if Python runs with -O. The assertions protect the data."""
    if not __debug__:
        raise SystemExit(
            "cannot start with assertions disabled, because they guard against data corruption: "
            "run Python without -O or PYTHONOPTIMIZE"
        )


def loop_factory(name: str) -> Callable[[], asyncio.AbstractEventLoop]:
    """Return the function that creates event loops of this type: "uvloop", "asyncio" or "auto".

    "auto" selects uvloop if it is installed. Raises ConfigError.
    """
    if name not in LOOPS:
        raise ConfigError("loop", name, f"must be one of {', '.join(LOOPS)}")
    if name != "asyncio":
        try:
            import uvloop
        except ImportError:
            if name == "uvloop":
                raise ConfigError("loop", name, "uvloop is not installed") from None
        else:
            fill_standard_descriptors()
            factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
            return factory
    return selector_loop_type()


def announce(**values: Any) -> None:
    """Print the daemon's addresses for its parent process: a JSON object, the first line on stdout.

    Call this when the ports accept connections.
    """
    import json

    sys.stdout.write(json.dumps(values) + "\n")
    sys.stdout.flush()


def run_daemon(main: Main, *, logs: DaemonLogs, loop: str = "auto") -> int:
    """Run `main(tasks, stop)` until it returns, and return the exit code of the process.

    `tasks` is the root task group. If one of its tasks fails, the daemon ends with exit code 1.
    Tasks that still run when `main` returns are cancelled. `stop` is set by SIGINT, SIGTERM and the
    end of a launcher, and `main` can set it too. A second signal cancels everything, with exit code
    130. A failed assertion in a callback of the event loop also ends the daemon, and so does a
    failed task of `supervision.spawn`. Exit code 2 means that the user must change a setting or
    the data directory.
    """
    log = logs.logger()
    set_survivors_aside()
    raise_file_limit()
    hold_spares()
    try:
        with remembering_addresses(), asyncio.Runner(loop_factory=loop_factory(loop)) as runner:
            return runner.run(_run_root(main, logs))
    except BaseExceptionGroup as group:
        leaves = _leaves(group)
        for error in leaves:
            _report(logs, error)
        return max(map(_exit_code, leaves))
    except asyncio.CancelledError:
        log.error("stop_forced")
        return 130
    except (Error, OSError) as error:
        _report(logs, error)
        return _exit_code(error)
    finally:
        logs.close()


class _Finished(Exception):
    """Raised after `main` has returned, to cancel the remaining tasks."""


async def _run_root(main: Main, logs: DaemonLogs) -> int:
    loop = asyncio.get_running_loop()
    log = logs.logger()
    root = asyncio.current_task()
    assert root is not None
    stop = asyncio.Event()
    failed: list[BaseException] = []
    signals_count = 0

    def on_signal(number: signal.Signals) -> None:
        nonlocal signals_count
        signals_count += 1  # counted, because the daemon itself may have set `stop` before
        if signals_count > 1:
            root.cancel()
        else:
            log.info("stop_requested", signal=number.name)
            stop.set()

    def on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        log.error("callback_failed", reason=context.get("message"), exc_info=error)
        if isinstance(error, AssertionError | TaskFailedError):  # the state is no longer reliable
            failed.append(error)
            root.cancel()

    loop.set_exception_handler(on_loop_error)
    handlers = on_signals(STOP_SIGNALS, on_signal)
    stop_with_owner(stop.set)
    opening = loop.call_later(LOGS_OPEN_AFTER_S, logs.open)
    try:
        try:
            async with asyncio.TaskGroup() as tasks:
                await main(tasks, stop)
                raise _Finished
        except* _Finished:
            pass
    except asyncio.CancelledError:
        if not failed:
            raise
    finally:
        opening.cancel()
        handlers.close()
    return 1 if failed else 0


def first_of(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return one exception of a group, preferably a duolog Error."""
    leaves = _leaves(group)
    return next((each for each in leaves if isinstance(each, Error)), leaves[0])


def _exit_code(error: BaseException) -> int:
    return 2 if isinstance(error, ConfigError | DataDirectoryError) else 1


def _leaves(group: BaseExceptionGroup[BaseException]) -> list[BaseException]:
    leaves: list[BaseException] = []
    for error in group.exceptions:
        leaves += _leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return leaves


def _report(logs: DaemonLogs, error: BaseException) -> None:
    """Log an error that ended the daemon. Known errors are logged without a traceback."""
    log = logs.logger()
    if isinstance(error, Error | OSError):
        kind = ConfigError if isinstance(error, ConfigError) else type(error)
        errno = getattr(error, "errno", None)
        log.error("daemon_failed", reason=f"{kind.__name__}: {error}", errno=errno)
    else:
        log.error("daemon_failed", exc_info=error)
