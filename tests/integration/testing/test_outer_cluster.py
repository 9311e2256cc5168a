"""A cluster for tests hides the one that the shell names, and has no address before its start."""

import json
import os
import socket
import subprocess
import sys

import pytest

from duolog import Error
from duolog_cluster.testing import BlockingCluster
from duolog_cluster.testing.variables import CLUSTER_VARIABLES
from duolog_protocol.addresses import parse_address

OUTER = dict.fromkeys(CLUSTER_VARIABLES, "outer")
SUITE = """
import os

def outer_count():
    return list(os.environ.values()).count("outer")

def test_inside(monkeypatch, duolog_cluster):
    assert outer_count() == 0
    assert os.environ["DUOLOG_BOOTSTRAP_SERVERS"] == duolog_cluster.bootstrap_servers
    monkeypatch.setenv("KAFKA_BROKERS", "patched")

def test_afterwards():
    assert outer_count() == {}
"""


def python(*words, cwd):
    command = [sys.executable, *words]
    options = {"capture_output": True, "text": True, "timeout": 120}
    done = subprocess.run(command, env=os.environ | OUTER, cwd=cwd, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_the_command_of_run_inherits_no_variable_of_another_cluster(tmp_path):
    child = [sys.executable, "-c", "import json, os; print(json.dumps(dict(os.environ)))"]
    variables = json.loads(python("-m", "duolog_cluster", "run", "--", *child, cwd=tmp_path))
    assert "outer" not in variables.values() and "SCHEMA_REGISTRY_URL" not in variables


@pytest.mark.long
@pytest.mark.parametrize(("options", "afterwards"), [([], len(OUTER)), (["--duolog-port=0"], 0)])
def test_the_fixtures_hide_the_variables(tmp_path, options, afterwards):
    (tmp_path / "test_it.py").write_text(SUITE.format(afterwards))
    assert "2 passed" in python("-m", "pytest", "-q", *options, cwd=tmp_path)


@pytest.mark.parametrize("isolated", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_cluster_starts_and_stops_like_a_container(monkeypatch, isolated):
    monkeypatch.setenv("SCHEMA_REGISTRY_URL", "outer")
    cluster = BlockingCluster(isolated=isolated)
    for name in ("bootstrap_servers", "zookeeper", "environment"):
        with pytest.raises(Error, match="`with` block"):
            getattr(cluster, name)

    assert cluster.start() is cluster
    try:
        address = cluster.bootstrap_servers
        assert cluster.start().bootstrap_servers == address
        assert "SCHEMA_REGISTRY_URL" not in cluster.environment
        cluster.stop("broker-1")
        assert cluster.zk_servers[0].is_running and not cluster.brokers[0].is_running
    finally:
        cluster.stop()
    cluster.stop()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(parse_address(cluster.zookeeper))
