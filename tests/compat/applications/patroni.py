"""Two PostgreSQL servers under Patroni, with synchronous replication.

The primary must keep its role when zkserver's leader is killed. When the primary is killed too, its
session must expire, and the replica must take over with every acknowledged row.
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from tests.harness.clusters import BrokerCluster
from tests.harness.downloads import NotRunError, prepared, run
from tests.harness.ports import free_ports
from tests.harness.processes import Process
from tests.harness.waits import pause, poll

VERSION: Final = "4.1.5"
TTL_S: Final = 20
"""The session timeout; Patroni accepts no shorter one."""
STEP_S: Final = 120.0
_USER: Final = "nobody"
"""PostgreSQL does not run as root."""


class Node:
    """Patroni and its PostgreSQL."""

    def __init__(self, name: str, directory: Path, zookeeper: list[str], patroni: Path) -> None:
        self.name = name
        self._programs = _postgres_programs()
        self._data = directory / name / "data"
        self._port, self._http_port = free_ports(2)
        http, postgres = f"127.0.0.1:{self._http_port}", f"127.0.0.1:{self._port}"
        shared = {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": 8, "synchronous_mode": True}
        settings = {
            "scope": "test",
            "name": name,
            "zookeeper": {"hosts": zookeeper},
            "restapi": {"listen": http, "connect_address": http},
            "bootstrap": {"dcs": shared},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": str(self._data),
                "bin_dir": str(self._programs),
                "pgpass": str(directory / name / "pgpass"),
                "parameters": {"unix_socket_directories": ""},
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }
        (directory / name).mkdir()
        (file := directory / name / "patroni.yml").write_text(json.dumps(settings))
        command = [str(patroni), str(file)]
        if os.geteuid() == 0:
            shutil.chown(directory / name, _USER)
            command = ["setpriv", f"--reuid={_USER}", *command]
        self._process = Process(command, directory / f"patroni-{name}.log")

    def status(self) -> dict[str, Any]:
        """Return Patroni's view of this node; empty if it does not answer."""
        if self._process.popen.poll() is not None:
            raise self._process.problem("has ended")
        url = f"http://127.0.0.1:{self._http_port}/patroni"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), opener.open(url, timeout=5) as response:
            return dict(json.load(response))
        return {}

    def wait_for(self, **wanted: object) -> None:
        """Wait until the status has these entries."""
        poll(
            lambda: wanted.items() <= self.status().items(),
            STEP_S,
            lambda: self._process.problem(f"has {self.status()} instead of {wanted}"),
            pause_s=0.5,
        )

    def sql(self, statement: str) -> str:
        """Execute a statement and return its result. Raises CalledProcessError."""
        address = f"postgresql://postgres@127.0.0.1:{self._port}/postgres"
        command = [self._programs / "psql", "-XAt", "-c", statement, address]
        return subprocess.check_output(command, text=True, timeout=STEP_S).strip()

    def kill(self) -> None:
        """End Patroni and PostgreSQL at once, so that the session stays open."""
        self._process.kill()
        with suppress(FileNotFoundError, ProcessLookupError):
            pid = int((self._data / "postmaster.pid").read_text().split()[0])
            os.kill(pid, signal.SIGQUIT)
            poll(lambda: not (self._data / "postmaster.pid").exists())


def _postgres_programs() -> Path:
    """Raises NotRunError."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if found := debian[-1] if debian else shutil.which("initdb"):
        return Path(found).resolve().parent
    raise NotRunError("initdb is missing: install PostgreSQL")


def _install(folder: Path) -> None:
    # Another user may be unable to run root's own interpreter.
    python = shutil.which("python3", path=os.defpath) if os.geteuid() == 0 else None
    run([python or sys.executable, "-m", "venv", "--clear", "."], folder)
    run(["bin/pip", "install", "-q", f"patroni[zookeeper,psycopg2-binary]=={VERSION}"], folder)


def _fail_over(cluster: BrokerCluster, directory: Path) -> str:
    program = prepared("patroni", [VERSION], _install) / "bin" / "patroni"
    zookeeper = [f"127.0.0.1:{each.port}" for each in cluster.ensemble.servers]
    with ExitStack() as stack:
        stack.callback((first := Node("first", directory, zookeeper, program)).kill)
        first.wait_for(role="primary", state="running")
        stack.callback((second := Node("second", directory, zookeeper, program)).kill)
        second.wait_for(role="replica", sync_standby=True)
        first.sql("create table rows (number int)")
        (leader := cluster.ensemble.leader()).kill()
        print(f"killed {leader.name} {leader.server_id}", flush=True)
        count = TTL_S + 5
        for number in range(count):  # a lost session would demote the primary within this time
            first.sql(f"insert into rows values ({number})")
            pause(1)
        assert (first.status()["timeline"], second.status()["role"]) == (1, "replica")
        first.kill()
        print("killed the primary", flush=True)
        second.wait_for(role="primary", timeline=2)
        found = second.sql("select count(*) from rows")
        assert found == str(count), f"the new primary has {found} of {count} rows"
    return f"Patroni {VERSION}: one failover, with all {count} rows"


async def patroni(cluster: BrokerCluster, directory: Path) -> str:
    """Run both nodes through the faults, and return a summary."""
    directory.chmod(0o755)
    return await asyncio.to_thread(_fail_over, cluster, directory)
