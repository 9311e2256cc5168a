"""pytest fixtures that start a cluster. pytest loads this module when duolog is installed.

    @pytest.mark.duolog(topics={"orders": 3})
    def test_orders(duolog_cluster):
        producer = Producer({"bootstrap.servers": duolog_cluster.bootstrap_servers})

The fixtures return a `BlockingCluster`, which also works in asynchronous tests. The arguments of
the mark are those of `Cluster`. Nothing else is imported before a test uses a fixture.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from .blocking import BlockingCluster


def pytest_configure(config: pytest.Config) -> None:
    """Register the mark."""
    config.addinivalue_line(
        "markers",
        "duolog(brokers=1, zk=1, topics={}, broker_settings={}, zk_settings={}, "
        "security='PLAINTEXT', users={}, acls=None, sasl_mechanism='SCRAM-SHA-512'): "
        "the cluster that the fixtures duolog_cluster and duolog_module_cluster start",
    )


@pytest.fixture
def duolog_cluster(request: pytest.FixtureRequest) -> Iterator[BlockingCluster]:
    """A new cluster for this test."""
    yield from _running(_marked(request))


@pytest.fixture(scope="module")
def duolog_module_cluster(request: pytest.FixtureRequest) -> Iterator[BlockingCluster]:
    """One cluster for all tests of the module; set `pytestmark` to configure it."""
    yield from _running(_marked(request))


@pytest.fixture(scope="session")
def duolog_session_options() -> dict[str, Any]:
    """Arguments of `duolog_session_cluster`; override this fixture in conftest.py to set them."""
    return {}


@pytest.fixture(scope="session")
def duolog_session_cluster(duolog_session_options: dict[str, Any]) -> Iterator[BlockingCluster]:
    """One cluster for the whole run; with pytest-xdist, one for each worker."""
    yield from _running(duolog_session_options)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the state of the cluster to the report of a failed test."""
    report = yield
    blocking = sys.modules.get("duolog_cluster.testing.blocking")
    if report.failed and blocking is not None:
        for name, value in getattr(item, "funcargs", {}).items():
            if isinstance(value, blocking.BlockingCluster):
                report.sections.append((name, value.describe()))
    return report


def _marked(request: pytest.FixtureRequest) -> dict[str, Any]:
    mark = request.node.get_closest_marker("duolog")
    if mark is None:
        return {}
    if mark.args:
        raise pytest.UsageError(f"the mark duolog takes only named arguments, not {mark.args[0]!r}")
    return dict(mark.kwargs)


def _running(arguments: dict[str, Any]) -> Iterator[BlockingCluster]:
    from .blocking import BlockingCluster

    with BlockingCluster(**arguments) as cluster:
        yield cluster
