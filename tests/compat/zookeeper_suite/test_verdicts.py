import pytest

from .verdicts import verdict_of

PASSED = {"status": "SUCCESSFUL", "trace": "", "notes": []}
INTERNALS = {"status": "FAILED", "trace": "java.lang.Error: internals: JMX\n", "notes": []}
FAILED = {"status": "FAILED", "trace": "expected: <1> but was: <2>", "notes": []}


@pytest.mark.parametrize(
    ("variants", "kind"),
    [
        ([PASSED, PASSED], "passed"),
        ([PASSED | {"notes": ["no server"]}], "skipped"),
        ([PASSED | {"notes": ["tolerated java.version"]}], "internals"),
        ([PASSED, INTERNALS], "internals"),
        ([INTERNALS, FAILED, PASSED], "unexplained"),
    ],
)
def test_a_method_gets_the_kind_of_its_worst_variant(variants, kind):
    assert verdict_of("zookeeper.NewTest.testIt", {"variants": variants}).kind == kind


def test_another_failure_of_a_listed_test_is_unexplained():
    test = "zookeeper.CreateTTLTest.testDisabled"
    known = "Expected KeeperException.UnimplementedException to be thrown, but nothing was thrown"
    assert verdict_of(test, FAILED | {"trace": known}).kind == "deliberate"
    assert verdict_of(test, FAILED).kind == "unexplained"
