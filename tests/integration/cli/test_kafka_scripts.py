"""The image's scripts print what those of Apache Kafka print."""

from __future__ import annotations

import io
import re
import sys

import pytest

from duolog_cluster.image import kafka_tools
from duolog_cluster.testing.blocking import BlockingCluster
from tests.harness import ROOT
from tests.harness.kafka_scripts import recorded, replayed

pytestmark = pytest.mark.one_loop


@pytest.fixture
def run(capsys, monkeypatch, tmp_path):
    def run(words, given=b""):
        (tmp_path / "stdin").write_bytes(given)
        # Java needs seconds to join a group.
        words = [re.sub("^[13]000$", "200", each) for each in words]
        with (tmp_path / "stdin").open("rb") as stream:
            monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(stream))
            try:
                status = kafka_tools.main(words)
            except SystemExit as ended:
                status = ended.code
        output, run.errors = capsys.readouterr()
        return status, output

    return run


def test_the_transcript_of_apache_kafka_is_repeated(run, tmp_path):
    with BlockingCluster(broker_id=1) as cluster:
        steps = zip(replayed(run, cluster.bootstrap_servers, tmp_path), recorded(), strict=True)
        different = [(ours, run.errors) for ours, theirs in steps if ours != theirs]
    assert not different, "\n".join(step.text + errors for step, errors in different)


def test_a_group_without_offsets_does_not_stop_a_reset(run):
    with BlockingCluster(topics={"t": 1}) as cluster:
        start = f"kafka-consumer-groups --bootstrap-server {cluster.bootstrap_servers}"
        reset = f"{start} --reset-offsets --to-earliest --execute"
        run(f"{reset} --group b --topic t".split())
        status, output = run(f"{reset} --group a --group b --all-topics".split())
    assert (status, output.split()[4:]) == (0, ["b", "t", "0", "0"])


def test_the_timeout_ends_the_wait_for_a_missing_partition(run):
    with BlockingCluster(topics={"t": 1}) as cluster:
        start = f"kafka-console-consumer --bootstrap-server {cluster.bootstrap_servers}"
        assert run(f"{start} --topic t --partition 7 --timeout-ms 50".split()) == (0, "")
    assert "Processed a total of 0 messages" in run.errors


def test_a_large_quota_is_printed_as_in_java(run):
    with BlockingCluster() as cluster:
        start = f"kafka-configs --bootstrap-server {cluster.bootstrap_servers} --user a"
        rates = "consumer_byte_rate=10000000,producer_byte_rate=104857600"
        run(f"{start} --alter --add-config {rates}".split())
        _, output = run(f"{start} --describe".split())
    assert output.endswith("are consumer_byte_rate=1.0E7, producer_byte_rate=1.048576E8\n")


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("kafka-topics --zookeeper zk:2181 --list", "use --bootstrap-server"),
        ("kafka-topics B --alter --topic t --config a=b", "`duolog topic alter`"),
        ("kafka-console-consumer B --topic t --formatter my.Formatter", "`duolog consume`"),
        ("kafka-console-producer B --topic t --socket-buffer-size 1", "`duolog produce`"),
        ("kafka-consumer-groups B --group g --reset-offsets --all-topics", "--to-earliest"),
        ("kafka-configs B --alter --user a --add-config secret", "NAME=VALUE"),
        ("kafka-acls.sh --list", "`duolog acl`"),
    ],
)
def test_a_refusal_names_the_remedy(run, line, remedy):
    assert run(line.replace(" B ", " --bootstrap-server 127.0.0.1:1 ").split()) == (1, "")
    assert remedy in run.errors and "secret" not in run.errors


def test_the_image_links_every_script():
    words = (ROOT / "Dockerfile").read_text().replace(";", " ").split()
    assert {*kafka_tools.SCRIPTS, *kafka_tools.REPLACED} <= {*words}
