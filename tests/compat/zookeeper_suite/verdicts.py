"""Explains the results of ZooKeeper's tests with `expected.toml`."""

from pathlib import Path

from tests.compat.suites.verdicts import Verdict, explanation_of, read_expected

KINDS = {
    "passed": "Passed",
    "deliberate": "Deliberate difference",
    "unexplained": "Unexplained failure",
    "internals": "Needs ZooKeeper's internals",
    "missing": "Missing feature",
    "skipped": "Says nothing about a server",
    "not run": "Not run yet",
}
EXPECTED = read_expected(Path(__file__).with_name("expected.toml"))
_PRECEDENCE = ("unexplained", "deliberate", "missing", "internals", "passed", "skipped")
"""The first of these that one of its variants has is the kind of a method."""
_DISABLED = Verdict("skipped", "ZooKeeper has disabled the test, or it skips itself.")
_WITHOUT_SERVER = Verdict("skipped", "The test passes before it starts a server.")
_TOLERATED = Verdict(
    "internals", "The test also expects the version of Java in `envi`. Its other assertions hold."
)


def verdict_of(test, result):
    """A result without `variants` comes from a JVM that has ended."""
    verdicts = [_verdict_of_variant(test, each) for each in result.get("variants", [result])]
    return min(verdicts, key=lambda each: _PRECEDENCE.index(each.kind))


def _verdict_of_variant(test, variant):
    if variant["status"] == "ABORTED":
        return _DISABLED
    if variant["status"] == "FAILED":
        return explanation_of(test, variant, EXPECTED)
    if "no server" in variant["notes"]:
        return _WITHOUT_SERVER
    if "tolerated java.version" in variant["notes"]:
        return _TOLERATED
    return Verdict("passed")
