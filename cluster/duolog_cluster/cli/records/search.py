"""The options with which `duolog consume` and `duolog topic copy` select records."""

import argparse
from typing import Any

from duolog.reading.ranges import ALL_TIMES, TimeRange
from duolog_registry.serde import Serde
from duolog_runtime.settings.problems import UsageError

from ...extras import require_filter
from ...operations.records.selection import Selection, View
from ..common.times import time_ms


def add_search(to: argparse.ArgumentParser) -> None:
    """Add --search and --filter."""
    text = "select only records whose key, value or headers contain this text (case-insensitive)"
    to.add_argument("--search", default="", metavar="TEXT", help=text)
    text = (
        "select only records that match this JMESPath expression, such as \"value.state == 'PAID'\""
    )
    to.add_argument("--filter", default="", metavar="EXPRESSION", help=text)


def time_range_of(since: str | None, until: str | None, option: str = "--since") -> TimeRange:
    """Parse --since, or another `option` for it, and --until. Raises ConfigError."""
    times = TimeRange(
        None if since is None else time_ms(option, since),
        None if until is None else time_ms("--until", until),
    )
    if (
        times.since_ms is not None
        and times.until_ms is not None
        and times.since_ms > times.until_ms
    ):
        raise UsageError("--until", until, f"--until {until} is before the start, {since}")
    return times


class _OwnProcess:
    """An `Evaluator` without limits: an expression takes only the time of its own user."""

    async def run(self, job: str, *arguments: Any, what: str, cpu_seconds: float = 5) -> Any:
        from ...operations.records import expressions

        try:
            return getattr(expressions, job)(*arguments)
        except (ValueError, RecursionError) as error:
            raise UsageError("--filter", arguments[0], f"--filter: {error}") from error


async def selection_of(
    search: str = "", condition: str = "", serde: Serde | None = None, times: TimeRange = ALL_TIMES
) -> Selection:
    """Return the selection for the options. Raises ConfigError for a wrong filter."""
    if condition:
        require_filter()
        await _OwnProcess().run("check", condition, "", what="")
    return Selection(
        serde,
        _OwnProcess(),
        View(search=search, condition=condition, needs_texts=False, times=times),
    )
