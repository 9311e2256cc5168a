"""The parts of a program.

A program is a list of steps that does not depend on any response, so every part of the list is a
program too. Each run replaces `@` in texts by its own prefix of names, `%` by the prefix of its
users, and each `Learned` value by what the broker has answered before.
"""

import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

HOUR_MS = 3_600_000
PAST_MS = (time.time_ns() // 1_000_000 // HOUR_MS - 2) * HOUR_MS
"""Base of the timestamps in programs. It is far from the times that a broker assigns."""
INT32_MAX, INT64_MAX = (1 << 31) - 1, (1 << 63) - 1
UNKNOWN_PRODUCER = 1 << 60
"""Above all real ids, which kbroker derives from the time of day."""
READ = "Read"
"""In place of an API: a client library reads a partition."""
STOP, START = "Stop", "Start"
"""In place of an API: the broker of the step stops or starts."""


class Learned(NamedTuple):
    """A value from an earlier response: an id, epoch, generation or end offset."""

    field: str
    owner: Any
    default: Any
    delta: int = 0

    def resolve(self, memory: dict) -> Any:
        value = memory.get((self.field, self.owner), self.default)
        return max(value + self.delta, min(value, 0)) if self.delta else value

    def __repr__(self) -> str:
        return f"<{self.field} of {self.owner}{f' {self.delta:+}' if self.delta else ''}>"


def topic_id(name: str) -> Learned:
    return Learned("topic_id", name, uuid.uuid5(uuid.NAMESPACE_DNS, name))


@dataclass(slots=True)
class Step:
    """One request."""

    api: str
    version: int
    fields: dict[str, Any]
    actor: str = "client"
    """The producer or member that sends the request and learns from the response."""
    user: str = ""
    """Empty for the super user."""
    note: str = ""
    """The special property of the request, for the report."""
    is_pipelined: bool = False
    """Whether the request is sent together with its pipelined neighbours."""
    is_first: bool = False
    """Whether the request opens a new connection."""
    until: Callable[[Any], bool] | None = None
    """The request is repeated until this is true of its response."""
    is_compared: bool = True
    """False if the response depends on timing; a later step compares the effect."""
    view: Callable[[Any], dict] | None = None
    """Returns the facts to compare, for a response that has random parts."""
    broker_id: int | None = None
    """The receiver in a cluster; None selects it by the API."""
    stopped_ids: frozenset[int] = frozenset()
    """The brokers that do not run at this step."""
    moved_topics: frozenset[str] = frozenset()
    """The topics for which the program has requested a reassignment so far."""

    def __str__(self) -> str:
        marks = [self.user, self.note, "pipelined" * self.is_pipelined, self.until and "repeated"]
        marks.append(self.broker_id and f"to broker {self.broker_id}")
        sender = ", ".join(filter(None, [self.actor, *marks]))
        return f"{self.api} v{self.version} ({sender}) {str(self.fields)[:900]}"
