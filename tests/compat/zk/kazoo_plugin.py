"""A pytest plugin that runs kazoo's test suite with a server of this project's tests.

    pytest -p tests.compat.zk.kazoo_plugin --servers 3 --outcomes FILE --pyargs kazoo.tests

kazoo calls `kazoo.testing.harness.get_global_cluster()` for a list of servers, which it starts and
stops. This module returns one standalone server or an ensemble, with the settings of kazoo's
harness. It runs in the environment that contains kazoo.
"""

import os
import sys
import tempfile
import types
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.harness.ensembles import Ensemble
from tests.harness.originals import TLS_FILES
from tests.harness.servers import Server, free_places

from .servers import KINDS

# kazoo.testing.common imports these two to create certificates. This plugin uses existing files.
for _name in ("OpenSSL", "jks"):
    sys.modules.setdefault(_name, types.ModuleType(_name))
os.environ.setdefault("ZOOKEEPER_VERSION", "3.8.0")

from kazoo.testing import harness  # noqa: E402


class Member:
    """A server with the one attribute that kazoo knows by another name."""

    def __init__(self, server: Server) -> None:
        self._server = server

    def __getattr__(self, name: str) -> Any:
        return getattr(self._server, "is_running" if name == "running" else name)


class Cluster(Ensemble):
    """The list of servers in the form that kazoo expects. They run until the end of the suite."""

    def __getitem__(self, index: int) -> Member:
        return Member(self.servers[index])

    def terminate(self) -> None:
        """Keep the servers running. kazoo calls this after every class; a restart is slow."""

    def get_logs(self) -> list[str]:
        """Return the last log lines of every member."""
        logs = [server.log.read_text(errors="replace") for server in self.servers]
        return [line for log in logs for line in log.splitlines()[-100:]]

    def get_ssl_client_configuration(self) -> dict[str, bytes]:
        """Return the PEM texts that kazoo's TLS test writes to files."""
        return {
            "client_key": (TLS_FILES / "client.key").read_bytes(),
            "client_cert": (TLS_FILES / "client.pem").read_bytes(),
            "ca_cert": (TLS_FILES / "ca.pem").read_bytes(),
        }


class Outcomes:
    """Writes one line `<outcome> <test>` for each test."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("w")
        self._worst: dict[str, str] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Record the outcome of a phase. The outcome of a test is the worst of its three phases."""
        name = short_name(report.nodeid)
        if report.failed or (report.skipped and self._worst.get(name) != "failed"):
            self._worst[name] = report.outcome
        else:
            self._worst.setdefault(name, report.outcome)
        if report.when == "teardown":
            self._file.write(f"{self._worst[name]} {name}\n")
            self._file.flush()


def short_name(node_id: str) -> str:
    """Return an id such as `test_lock.py::T::test_x`, independent of where kazoo is installed."""
    path, mark, test = node_id.partition("::")
    return path.rpartition("/")[2] + mark + test


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("compat")
    group.addoption("--server", choices=("ours", "apache"), default="ours")
    group.addoption("--servers", type=int, default=1, help="number of servers; 1 means standalone")
    group.addoption("--outcomes", type=Path, help="file to write one line per test to")
    group.addoption("--only", type=Path, help="file with the names of the tests to run")


def pytest_configure(config: pytest.Config) -> None:
    folder = tempfile.TemporaryDirectory()
    config.add_cleanup(folder.cleanup)

    make = partial(KINDS[config.getoption("--server")], tls=True, sasl=True)
    places = free_places(config.getoption("--servers"))
    cluster = Cluster(make, Path(folder.name), places, lambda _id: places if places[1:] else ())
    config.add_cleanup(cluster.kill)
    harness.get_global_cluster = lambda: cluster

    outcomes = config.getoption("--outcomes")
    if outcomes is not None:
        config.pluginmanager.register(Outcomes(outcomes))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    only = config.getoption("--only")
    if only is not None:
        names = set(only.read_text().split())
        dropped = [item for item in items if short_name(item.nodeid) not in names]
        items[:] = [item for item in items if short_name(item.nodeid) in names]
        config.hook.pytest_deselected(items=dropped)
