"""Explains the results of Kafka's tests with `expected.toml`."""

from pathlib import Path

from tests.compat.suites.verdicts import Verdict, explanation_of, read_expected

KINDS = {
    "passed": "Passed",
    "wording": "Other wording or order",
    "deliberate": "Deliberate difference",
    "unexplained": "Unexplained failure",
    "internals": "Needs Kafka's internals",
    "missing": "Missing feature",
    "skipped": "Disabled by Kafka, or only for its ZooKeeper mode",
    "not run": "Not run yet",
}
EXPECTED = read_expected(Path(__file__).with_name("expected.toml"))
_TOLERATED = {
    "tolerated metrics": Verdict(
        "internals", "The test also reads metrics of the broker's JVM. Its other assertions hold."
    ),
    "tolerated interval": Verdict(
        "deliberate",
        "A member that waits gets a shorter heartbeat interval. The other assertions hold.",
        "Heartbeats of consumer groups",
    ),
    "tolerated order": Verdict(
        "wording", "A response has another order. The other assertions hold.", "Order of entries"
    ),
    "tolerated words": Verdict(
        "wording", "A message has other words. The other assertions hold.", "Error messages"
    ),
}


def verdict_of(test, result):
    if result["status"] == "ABORTED":
        return Verdict("skipped")
    if result["status"] == "SUCCESSFUL":
        notes = {each.partition(":")[0] for each in result["notes"]}
        return next((x for note, x in _TOLERATED.items() if note in notes), Verdict("passed"))
    return explanation_of(test, result, EXPECTED)
