"""`duolog up --detach` and `duolog down`."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from duolog import Producer
from duolog_cluster.__main__ import main
from duolog_cluster.cli.servers import down, up
from tests.first_use.network import free_default_ports
from tests.harness import ROOT
from tests.harness.documents import blocks
from tests.harness.ports import accepts
from tests.harness.waits import poll

from .process_support import PATH, SECONDS

UP = ("up", "-d", "--port", "0", "--json")


class User:
    """Runs commands with its own state and temporary directory."""

    def __init__(self, home: Path) -> None:
        self.state, self.temporary = home / "duolog", home / "tmp"
        self.temporary.mkdir()
        self.variables = {"XDG_STATE_HOME": str(home), "TMPDIR": str(self.temporary), "PATH": PATH}

    def run(self, *words, program=(sys.executable, "-m", "duolog_cluster")):
        """This returns only when no process holds the command's pipes."""
        variables = os.environ | self.variables
        options = {"capture_output": True, "text": True, "timeout": SECONDS, "input": ""}
        return subprocess.run([*program, *map(str, words)], env=variables, check=False, **options)

    def start(self, *words):
        done = self.run(*UP, *words)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def leftovers(self):
        return [*self.state.iterdir(), *self.temporary.iterdir()]


@pytest.fixture
def user(tmp_path):
    found = User(tmp_path)
    yield found
    for record in found.state.glob("*/record.json"):
        found.run("down", "--data", json.loads(record.read_text())["data"])


def port_of(cluster):
    return int(cluster["bootstrap_servers"].rpartition(":")[2])


def send(cluster):
    async def sending():
        async with Producer(bootstrap_servers=cluster["bootstrap_servers"]) as producer:
            return (await producer.send_and_wait("t", b"a")).offset

    return asyncio.run(asyncio.wait_for(sending(), SECONDS))


@pytest.mark.slow
def test_simultaneous_commands_share_one_cluster_until_down(user):
    with ThreadPoolExecutor() as threads:
        cluster, *others = threads.map(lambda _: user.start(), range(3))
    assert others == [cluster, cluster]
    assert send(cluster) == 0
    poll(lambda: "server_started" in Path(cluster["log"]).read_text())
    assert os.getsid(cluster["pid"]) == cluster["pid"]
    assert user.state.stat().st_mode & 0o777 == 0o700

    other = user.run("up", "-d", "--port", port_of(cluster), "--brokers", "2")
    assert other.returncode == 2 and "differs in --brokers, --port" in other.stderr
    assert f"`duolog down --port {port_of(cluster)}`" in other.stderr

    assert user.run("down").stdout == "stopped\n"
    assert not accepts(port_of(cluster)) and user.leftovers() == []


@pytest.mark.slow
def test_a_failed_start_prints_its_error_and_leaves_nothing(user):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = user.run(*UP, "--zk-port", taken.getsockname()[1])
    assert (done.returncode, done.stdout) == (1, "")
    assert "address already in use" in done.stderr.lower() and "{" not in done.stderr
    assert user.leftovers() == []


@pytest.mark.long
def test_a_killed_cluster_starts_again_and_down_asks_which_one_to_stop(user, tmp_path):
    data = tmp_path / "kept"
    killed = user.start("--data", data)
    assert send(killed) == 0
    os.kill(killed["pid"], signal.SIGKILL)
    assert send(user.start("--data", data)) == 1

    second = user.start("--faults")
    asked = user.run("down")
    assert asked.returncode == 2
    assert str(data) in asked.stderr and f"port {port_of(second)}" in asked.stderr
    assert user.run("down", "--data", data).returncode == 0
    assert accepts(port_of(second))
    assert user.run("down", "--port", port_of(second)).returncode == 0
    assert (data / "kbroker" / ".kafka_cleanshutdown").exists() and user.leftovers() == []


@pytest.mark.long
@pytest.mark.linux("namespaces")
def test_the_steps_of_the_guide_for_ci(user):
    steps = re.findall(r"- run: (.*)", blocks((ROOT / "docs/platforms.md").read_text(), "yaml")[-1])
    with free_default_ports() as inside:
        outcomes = [user.run("-c", step, program=[*inside, "sh"]) for step in steps]
    assert [done.returncode for done in outcomes] == [0, 0, 0, 0], outcomes
    assert outcomes[2].stdout == "2 chairs\n" and user.leftovers() == []


@pytest.mark.long
def test_a_cluster_can_end_with_the_shell_and_holds_none_of_its_pipes(user):
    script = f"duolog {' '.join(UP)} --exit-with-parent 7>&1; true"
    cluster = json.loads(user.run("-c", script, program=["sh"]).stdout)
    poll(lambda: user.leftovers() == [])
    assert not accepts(port_of(cluster))


@pytest.mark.parametrize("is_temporary", [True, False])
def test_down_cleans_up_after_a_reboot_and_spares_the_new_owner_of_the_id(
    user, monkeypatch, capsys, is_temporary
):
    data, folder = user.temporary / "duolog-old", user.state / "cluster-old"
    data.mkdir()
    (data / ("delete-after-stop" if is_temporary else "records")).touch()
    folder.mkdir(parents=True)
    (user.state / "cluster-torn").mkdir()
    (user.state / "cluster-torn/record.json").touch()
    monkeypatch.setenv("XDG_STATE_HOME", user.variables["XDG_STATE_HOME"])
    with subprocess.Popen([shutil.which("cat")], stdin=subprocess.PIPE) as stranger:
        record = {"options": {}, "ports": [9092], "data": str(data), "pid": stranger.pid}
        (folder / "record.json").write_text(json.dumps(record))
        assert main(["down"]) == 0
    assert stranger.returncode == 0
    assert capsys.readouterr().out == "no cluster is running in the background\n"
    assert user.leftovers() == ([] if is_temporary else [data])


@pytest.mark.parametrize(("module", "words"), [(up, ["up", "-d"]), (down, ["down"])])
def test_windows_gets_a_refusal(monkeypatch, capsys, module, words):
    monkeypatch.setattr(module, "IS_WINDOWS", True)
    assert main(words) == 2
    assert "Windows" in capsys.readouterr().err
