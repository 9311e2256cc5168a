"""What `duolog up` prints once its cluster is ready."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from .launcher import say


class Announcement(NamedTuple):
    """The addresses of a cluster, for programs and for people."""

    summary: dict[str, Any]
    lines: list[str]
    hints: list[str]
    """For stderr."""

    def show(self, *, as_json: bool) -> None:
        """Print one of the two forms."""
        print(json.dumps(self.summary) if as_json else "\n".join(self.lines), flush=True)
        for hint in () if as_json else self.hints:
            say(hint)
