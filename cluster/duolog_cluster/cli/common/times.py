"""The syntax of times and durations in the options of all commands."""

import argparse
import math
import re
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from duolog_runtime.settings.problems import UsageError

from ...units import duration_ms_or_none
from .notices import say

TIME_HELP: Final = (
    "TIME is a date such as 2026-01-31T08:00:00 (UTC unless it has an offset such as +01:00), a "
    "Unix timestamp in seconds or ms, 'now', 'today', 'yesterday', or an age such as 30m"
)
DOUBTFUL_MS: Final = 10**11
"""March 1973. A smaller number is probably a date in another form."""
_DAYS_AGO: Final = {"today": 0, "yesterday": 1}
_DAY_MS: Final = 86_400_000
_MONTH_TO_HOUR: Final = r"(0[1-9]|1[0-2])(0[1-9]|[12][0-9]|3[01])([01][0-9]|2[0-3])"
_DATE_AND_HOUR: Final = rf"20[0-9]{{2}}{_MONTH_TO_HOUR}"
_SHORT_YEAR: Final = rf"(2[4-9]|3[0-9]){_MONTH_TO_HOUR}([0-5][0-9]){{1,2}}"
"""As seconds, these digits are after 2045; as ms, they are before 1983."""
_LAST_SECOND: Final = 253_402_300_799
"""The end of the year 9999, after which Python has no dates."""


def seconds(text: str) -> float:
    """Parse a number of seconds or a duration, as the `type` of an argument."""
    milliseconds = duration_ms_or_none(text)
    with suppress(ValueError):
        number = float(text) if milliseconds is None else milliseconds / 1000
        if not math.isnan(number):
            return number
    rule = "must be a number of seconds, or a duration such as 500ms, 30m or 1d2h"
    raise argparse.ArgumentTypeError(f"{text!r} {rule}")


def time_ms(option: str, text: str) -> int:
    """Parse a time, as TIME_HELP describes it, to ms since 1970. Raises ConfigError."""
    text = text.strip().removeprefix("@")
    if (day_count := _DAYS_AGO.get(text.lower())) is not None:
        midnight_ms = (ago_ms(0) // _DAY_MS - day_count) * _DAY_MS
        say(f"{option} {text} is interpreted as {time_text(midnight_ms)}")
        return midnight_ms
    age_ms = 0 if text.lower() == "now" else duration_ms_or_none(text.removeprefix("-"))
    if age_ms is not None:
        return ago_ms(age_ms)
    try:
        if re.fullmatch(r"[0-9]{10}\.[0-9]+", text):
            return round(float(text) * 1000)
        if re.fullmatch("[0-9]+", text):
            return _digits_ms(option, text)
        return _date_ms(datetime.fromisoformat(text))
    except (ValueError, OverflowError) as error:
        rule = (
            f"{option} must be a date and time such as 2026-01-31T08:00:00, a Unix timestamp in "
            f"seconds or ms, or an age such as 30m, not {text!r}"
        )
        raise UsageError(option, text, rule) from error


def _digits_ms(option: str, text: str) -> int:
    """Parse a compact date, or seconds or ms since 1970. Raises ValueError and ConfigError."""
    if len(text) in (8, 12, 14) and text.startswith("20"):
        return _date_ms(datetime.fromisoformat(f"{text[:8]}T{text[8:] or '00'}"))
    if len(text) > 13:  # after the year 2286: these are micro- or nanoseconds
        raise ValueError(text)
    if re.fullmatch(_SHORT_YEAR, text):
        rule = (
            f"{option} {text} looks like a date with a two-digit year: write 20{text}, or a date "
            "such as 2026-01-31"
        )
        raise UsageError(option, text, rule)
    if len(text) == 10:
        if re.fullmatch(_DATE_AND_HOUR, text):
            date = f"{text[:4]}-{text[4:6]}-{text[6:8]}T{text[8:]}:00"
            rule = (
                f"{option} {text} could be a date or a Unix timestamp: write {date} for the date, "
                f"or {text}000 for the timestamp"
            )
            raise UsageError(option, text, rule)
        return int(text) * 1000
    if 0 < int(text) < DOUBTFUL_MS:
        say(f"{option} {text} is interpreted as ms since 1970, which is {time_text(int(text))}")
    return int(text)


def _date_ms(date: datetime) -> int:
    return max(round(date.replace(tzinfo=date.tzinfo or UTC).timestamp() * 1000), 0)


def time_text(at_ms: int) -> str:
    """Format a time, so that a user can check how an option was understood."""
    date = datetime.fromtimestamp(min(at_ms // 1000, _LAST_SECOND), UTC)
    fraction = f".{at_ms % 1000:03}" if at_ms % 1000 else ""
    return f"{date:%Y-%m-%dT%H:%M:%S}{fraction}Z"


def ago_ms(age_ms: int) -> int:
    """Return the time that has this age, but none before 1970."""
    return max(time.time_ns() // 1_000_000 - age_ms, 0)
