"""The page that counts the results of ZooKeeper's tests."""

from tests.compat.suites.page import Page
from tests.harness import ROOT

from .verdicts import KINDS

_START = """\
# Apache ZooKeeper's own tests

`make zookeeper-suite` runs ZooKeeper's tests on zkserver, and writes this page. It takes each test
method that can start a server. All variants of a method run, and the method passes only if none of
them fails. Its last result counts. Many of ZooKeeper's tests inspect or replace objects of its
server, and such a test ends at that point.
[The harness](../../tests/compat/zookeeper_suite/README.md) lists what it changes in the tests.
"""
PAGE = Page(
    path=ROOT / "docs/internals/zookeeper-suite.md",
    start=_START,
    kinds=KINDS,
    share_title="The first row, as a share of the first three",
    differences="zookeeper-differences.md",
)
