"""Writes the page that counts the results of a suite."""

from collections import Counter, defaultdict
from pathlib import Path
from typing import NamedTuple

from .verdicts import short_name

_PASSED = ("passed", "wording")
_COMPARABLE = (*_PASSED, "deliberate", "unexplained")


class Page(NamedTuple):
    path: Path
    start: str
    """The text before the tables."""
    kinds: dict[str, str]
    """The title of each kind of verdict."""
    share_title: str
    differences: str
    """The page in docs/reference that has the rows which the verdicts name."""

    def write(self, releases):
        self.path.write_text(self.text(releases))

    def text(self, releases):
        """`releases` has the verdict of each test, by version."""
        parts = [self.start, self._totals(releases)]
        for kind, title in self.kinds.items():
            rows = self._rows(kind, releases)
            if kind != "passed" and rows:
                first = "Release" if rows[0][0] in releases else "Reason"
                rows.sort(key=lambda row: -row[1])
                parts += [f"## {title}\n", _table([first, "Methods", "Classes"], rows)]
        return "\n".join(parts)

    def _totals(self, releases):
        counts = [Counter(each.kind for each in tests.values()) for tests in releases.values()]
        rows = [[title, *(each[kind] for each in counts)] for kind, title in self.kinds.items()]
        rows.append(["All methods", *(each.total() for each in counts)])
        rows.append([f"**{self.share_title}**", *map(_share, counts)])
        return _table(["Methods", *releases], rows)

    def _rows(self, kind, releases):
        """Return a row for each reason. Verdicts without a reason get one for each release."""
        groups = defaultdict(list)
        for version, verdicts in releases.items():
            for test, verdict in verdicts.items():
                if verdict.kind == kind:
                    groups[self._reason(verdict) or version].append(short_name(test))
        return [[reason, len(names), _classes(names)] for reason, names in groups.items()]

    def _reason(self, verdict):
        if not verdict.row:
            return verdict.reason
        return f"{verdict.reason} Row: [{verdict.row}](../reference/{self.differences})."


def _share(counts):
    total = sum(counts[each] for each in _COMPARABLE)
    passed = sum(counts[each] for each in _PASSED)
    return f"{passed * 1000 // total / 10} %" if total else "none"


def _classes(names):
    return ", ".join(sorted({f"`{each.partition('.')[0]}`" for each in names}))


def _table(head, rows):
    return "".join(f"| {' | '.join(map(str, x))} |\n" for x in (head, ["---"] * len(head), *rows))
