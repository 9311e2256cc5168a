"""The page that counts the results of Kafka's tests."""

from tests.compat.suites.page import Page
from tests.harness import ROOT

from .verdicts import KINDS

_START = """\
# Apache Kafka's own tests

`make kafka-suite` runs Kafka's integration tests on kbroker, and writes this page. It takes each
test method that starts a cluster from the modules core, server and tools of 4.4.0. Maven lacks
that release's tests of the clients and of Streams, so these come from 3.9.1. The first variant of
each method runs, and its last result counts.
[The harness](../../tests/compat/kafka_suite/README.md) lists what it changes in the tests.
"""
PAGE = Page(
    path=ROOT / "docs/internals/kafka-suite.md",
    start=_START,
    kinds=KINDS,
    share_title="The first two rows, as a share of the first four",
    differences="kafka-differences.md",
)
