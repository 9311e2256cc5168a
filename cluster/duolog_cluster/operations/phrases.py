"""Words counts, durations and errors for messages."""

from collections.abc import Mapping

from duolog_protocol.errors import ConnectionLostError


def unknown_lines(unknown: Mapping[str, str]) -> list[str]:
    """Return one line for each subject that could not be read."""
    return [f"{subject} ({reason})" for subject, reason in unknown.items()]


def counted(count: int, noun: str) -> str:
    """Return a number with its noun in singular or plural."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def period(ms: float) -> str:
    """Return a duration in its most readable unit."""
    for unit, size_ms in ("days", 86_400_000), ("h", 3_600_000), ("min", 60_000):
        if ms >= 2 * size_ms:
            return f"{ms // size_ms:.0f} {unit}"
    return f"{max(ms, 0) // 1000:.0f} s"


def reason_of(error: BaseException) -> str:
    """Return the text of an error; for a failed connection, that of its first cause."""
    while isinstance(error.__cause__, ConnectionLostError):
        error = error.__cause__
    return str(error)
