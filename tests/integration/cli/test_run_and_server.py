"""`duolog run`, `duolog fault` and `duolog server` as processes."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from duolog import Admin, Producer, ZkClient
from duolog_cluster.__main__ import main
from duolog_cluster.cli.servers import kafka_tools
from duolog_protocol.errors import NoAuthError

ROOT = Path(__file__).resolve().parents[3]
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


@contextmanager
def started(*command, **variables):
    environ = os.environ | variables | {"PATH": PATH}
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 7), (signal.SIGKILL, -9)])
def test_run_leaves_nothing_after_a_signal(tmp_path, number, status):
    script = "trap 'exit 7' TERM; tail -f /dev/null & echo $KAFKA_BOOTSTRAP_SERVERS; wait"
    with started("duolog", "run", "--", "sh", "-c", script, TMPDIR=str(tmp_path)) as run:
        assert run.stdout.readline().startswith("127.0.0.1:")
        run.send_signal(number)
        run.communicate(timeout=30)  # the output ends with the last process
        assert (run.returncode, list(tmp_path.iterdir())) == (status, [])


@pytest.mark.long
def test_the_example_of_faults_runs():
    (script,) = re.findall(
        r"```sh\n(.*?)```", (ROOT / "docs/test/any-language.md").read_text(), re.S
    )
    with started("sh", "-c", script) as run:
        assert (run.communicate(timeout=90)[0], run.returncode) == ("before\nafter\n", 0)


def test_faults_need_a_cluster_for_them(capsys, monkeypatch):
    monkeypatch.delenv("DUOLOG_FAULTS", raising=False)
    assert main(["fault", "kill", "broker-1"]) == 1
    assert "duolog run --faults" in capsys.readouterr().err


@pytest.mark.one_loop
async def test_the_image_keeps_its_records_and_closes_its_znodes(tmp_path, capsys):
    variables = {
        "KAFKA_LISTENERS": "PLAINTEXT://127.0.0.1:0",
        "KAFKA_LOG_DIRS": str(tmp_path),
        "KAFKA_CREATE_TOPICS": "too-wide:1:2,orders:3:1",
        "KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "KAFKA_SUPER_USERS": "User:ANONYMOUS",
    }
    for offset, (number, status) in enumerate([(signal.SIGKILL, -9), (signal.SIGTERM, 0)]):
        with started("duolog", "server", "--image", **variables) as server:
            ready = json.loads(server.stdout.readline())
            address = f"127.0.0.1:{ready['port']}"
            async with (
                Producer(bootstrap_servers=address) as producer,
                ZkClient(ready["zookeeper"]) as stranger,
            ):
                assert (await producer.send_and_wait("orders", b"x", partition=2)).offset == offset
                with pytest.raises(NoAuthError):
                    await stranger.create("/config/x")
            for words in (["kafka-topics.sh", "--list"], ["kafka-broker-api-versions"]):
                words += ["--bootstrap-server", address]
                assert await asyncio.to_thread(kafka_tools.main, words) == 0
            assert capsys.readouterr().out == f"orders\n{address} (id: 1001 rack: null)\n"
            for count, code in (("1", 0), ("2", 1)):
                words = ["cub", "kafka-ready", "-b", address, count, "1" if code else "30"]
                assert await asyncio.to_thread(kafka_tools.main, words) == code
            server.send_signal(number)
            assert server.wait(30) == status


async def skip_without_ipv6():
    try:
        (await asyncio.start_server(print, "::1", 0)).close()
    except OSError:
        pytest.skip("this machine has no IPv6")


@pytest.mark.one_loop
async def test_a_listener_on_localhost_serves_ipv6(tmp_path):
    await skip_without_ipv6()
    options = "--data", str(tmp_path), "--override", "listeners=PLAINTEXT://localhost:0"
    with started("duolog", "server", *options) as server:
        port = json.loads(server.stdout.readline())["port"]
        _, writer = await asyncio.open_connection("::1", port)
        assert writer.get_extra_info("peername")[:2] == ("::1", port)
        writer.close()


@pytest.mark.long
@pytest.mark.one_loop
async def test_up_takes_topics_and_settings_and_serves_ipv6():
    await skip_without_ipv6()
    options = "--topic", "orders:3", "--override", "log.retention.hours=1"
    with started("duolog", "up", "--port", "0", "--json", *options) as up:
        ready = json.loads(up.stdout.readline().replace("127.0.0.1", "[::1]"))
        async with (
            Admin(bootstrap_servers=ready["bootstrap_servers"]) as admin,
            ZkClient(ready["zookeeper"]) as zk,
        ):
            assert "3600000" in str(
                (await admin.describe_configs("orders"))["orders"]["retention.ms"]
            )
            assert await zk.exists("/brokers/topics/orders")
