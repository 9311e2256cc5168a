"""The rules for the `expected.toml` of both suites."""

import re

import pytest

from tests.compat.kafka_suite import page as kafka_page
from tests.compat.kafka_suite import verdicts as kafka
from tests.compat.zookeeper_suite import page as zookeeper_page
from tests.compat.zookeeper_suite import verdicts as zookeeper
from tests.harness import ROOT

NEW_FAILURE = "org.opentest4j.AssertionFailedError: expected: <true> but was: <false>\n\tat a.B.c"


@pytest.mark.parametrize("expected", [kafka.EXPECTED, zookeeper.EXPECTED])
def test_each_entry_names_an_error_that_a_new_failure_does_not_match(expected):
    for each in expected:
        assert each.error and not re.search(each.error, NEW_FAILURE, re.DOTALL), each


@pytest.mark.parametrize(
    ("expected", "page"),
    [(kafka.EXPECTED, kafka_page.PAGE), (zookeeper.EXPECTED, zookeeper_page.PAGE)],
)
def test_each_entry_has_a_reason_and_each_difference_has_its_row(expected, page):
    differences = (ROOT / "docs/reference" / page.differences).read_text()
    for each in expected:
        assert each.reason and each.kind in page.kinds, each
        if each.kind in ("wording", "deliberate"):
            assert f"\n| {each.row} | " in differences, each
