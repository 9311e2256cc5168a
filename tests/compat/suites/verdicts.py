"""Explains the failures of a suite's tests with its `expected.toml`."""

import re
import tomllib
from fnmatch import fnmatchcase
from typing import NamedTuple


class Verdict(NamedTuple):
    """`expected.toml` describes the fields. An unexplained failure has its message in `error`."""

    kind: str
    reason: str = ""
    row: str = ""
    tests: tuple[str, ...] = ("*",)
    error: str = ""

    def names(self, test):
        return any(fnmatchcase(short_name(test), each) for each in self.tests)


def short_name(test):
    """Return CLASS.METHOD without the package."""
    return ".".join(test.split(".")[-2:])


def read_expected(path):
    """Return the entries of an `expected.toml`."""
    expected = []
    for kind, entries in tomllib.loads(path.read_text()).items():
        for entry in entries:
            tests = tuple(entry.pop("tests", ["*"]))
            expected.append(Verdict(kind, tests=tests, **entry))
    return expected


def explanation_of(test, failure, expected):
    """Return the first entry that names the test and its error."""
    text = "\n".join([failure["trace"], *failure["notes"]])
    for entry in expected:
        if entry.names(test) and re.search(entry.error, text, re.DOTALL):
            return entry
    return Verdict("unexplained", error=text.partition("\n")[0])
