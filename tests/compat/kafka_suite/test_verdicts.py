import pytest

from tests.compat.suites.verdicts import Verdict

from .page import PAGE
from .verdicts import verdict_of


@pytest.mark.parametrize(
    ("status", "trace", "notes", "kind"),
    [
        ("SUCCESSFUL", "", [], "passed"),
        ("SUCCESSFUL", "", ["tolerated words: a <> b"], "wording"),
        ("FAILED", "expected: <1> but was: <2>", ["tolerated words: a <> b"], "unexplained"),
        ("FAILED", "java.lang.Error: internals: KafkaApis.quotas", [], "internals"),
    ],
)
def test_a_result_gets_its_kind(status, trace, notes, kind):
    result = {"status": status, "trace": trace, "notes": notes}
    assert verdict_of("kafka.NewTest.testIt", result).kind == kind


def test_the_share_counts_unexplained_failures_and_not_the_tests_that_cannot_pass():
    kinds = ["passed", "wording", "unexplained", "missing", "internals", "not run"]
    assert "| 66.6 % |" in PAGE.text({"4.4.0": {f"a.B.{each}": Verdict(each) for each in kinds}})
