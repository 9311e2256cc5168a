"""Checks that the transcript of Kafka's scripts is what Apache Kafka prints."""

import subprocess
from pathlib import Path

from tests.harness.apache_clusters import kafka_cluster
from tests.harness.downloads import JVM, kafka_jars
from tests.harness.kafka_scripts import TRANSCRIPT, replayed

_CLASSES = {
    "kafka-topics": "TopicCommand",
    "kafka-console-producer": "ConsoleProducer",
    "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-configs": "ConfigCommand",
}


def check(directory: Path, version: str) -> None:
    """Raises AssertionError, and leaves the new transcript in the directory."""

    def run(words: list[str], given: bytes) -> tuple[int, str]:
        main = f"org.apache.kafka.tools.{_CLASSES[words[0].removesuffix('.sh')]}"
        command = [*JVM, "-cp", f"{kafka_jars(version)}/*", main, *words[1:]]
        done = subprocess.run(command, input=given, capture_output=True, timeout=120, check=False)
        with (directory / "stderr.log").open("ab") as log:
            log.write(f"$ {' '.join(words)}\n".encode() + done.stderr)
        return done.returncode, done.stdout.decode()

    with kafka_cluster(directory, version, 1) as kafka:
        text = "".join(each.text for each in replayed(run, kafka.address, directory))
    (directory / TRANSCRIPT.name).write_text(text)
    assert text == TRANSCRIPT.read_text(), f"compare {TRANSCRIPT} with the file in {directory}"
