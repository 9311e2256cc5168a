"""`duolog up --detach` never abandons or mixes data."""

from __future__ import annotations

import json
import os
import shutil
import signal

import pytest

from duolog_cluster.ports import free_ports
from tests.harness.waits import poll

from .detach_support import UP, User, port_of, send


@pytest.fixture
def user(tmp_path):
    found = User(tmp_path)
    yield found
    if found.leftovers():
        found.run("down", "--all")


@pytest.mark.long
@pytest.mark.parametrize(
    ("victim", "number"),
    [("kbroker", signal.SIGKILL), ("zkserver", signal.SIGKILL), ("", signal.SIGTERM)],
)
def test_temporary_records_survive_a_crash_and_another_cluster_until_down(user, victim, number):
    first = user.start()
    assert send(first) == 0
    os.kill(first["pids"].get(victim, first["pid"]), number)
    poll(lambda: user.status()[1][0]["state"] == "ended")

    other = user.run(*UP, "--topic", "other")
    assert "its records stay until `duolog down`" in other.stderr
    assert user.run("down", "--port", port_of(json.loads(other.stdout))).returncode == 0

    assert send(user.start()) == 1
    assert user.run("down").returncode == 0 and user.leftovers() == []


@pytest.mark.long
def test_a_test_cluster_resumes_after_its_process_was_killed(user):
    options = "--faults", "--setup", "duolog topic create seeded"
    first = user.start(*options)
    assert send(first) == 0
    os.kill(first["pid"], signal.SIGKILL)
    poll(lambda: user.status()[1][0]["state"] == "ended")

    second = user.start(*options)
    assert send(second) == 1
    assert user.run("fault", "reset", DUOLOG_FAULTS=second["data"] + "/faults").returncode == 0
    assert send(second) == 0
    assert user.run("down").returncode == 0 and user.leftovers() == []


@pytest.mark.long
@pytest.mark.parametrize("emptied", ["kbroker", "zkserver"])
def test_a_half_emptied_directory_is_refused(user, emptied):
    assert send(user.start("--data", "kept")) == 0
    assert user.run("down").returncode == 0
    shutil.rmtree(user.home / "a/kept" / emptied)
    done = user.run(*UP, "--data", "kept")
    assert done.returncode == 1 and f"rm -r {user.home}/a/kept" in done.stderr
    assert not (user.home / "a/kept" / emptied).exists()


@pytest.mark.slow
def test_the_port_of_another_project_is_refused(user):
    words = ["--port", free_ports(1)[0], "--zk-port", 0]
    user.start(*words)
    done = user.run(*UP, *words, at="b")
    assert (done.returncode, done.stdout) == (2, "") and "another project" in done.stderr
