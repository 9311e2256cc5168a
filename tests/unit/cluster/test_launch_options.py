"""The clusters that the options of `duolog up` and `duolog run` describe."""

import argparse

import pytest

from duolog_cluster.cli.servers.launch_options import (
    add_launch_options,
    parse_launch_options,
    split_words,
)
from duolog_cluster.cli.servers.launcher import Launcher


def options_of(line):
    command, *words = line.split()
    add_launch_options(parser := argparse.ArgumentParser(), port=0)
    own, flags, _ = split_words(parser, words)
    return parse_launch_options(parser, own, flags, is_run=command == "run")


@pytest.mark.parametrize(
    ("flags", "warns"),
    [
        ("--advertised-listeners PLAINTEXT://192.0.2.1:9092", True),
        ("--advertised-listeners A://kafka.example:1 --listeners A://127.0.0.1:1", True),
        ("--advertised-listeners A://kafka.example:1 --listeners A://:1 --insecure", False),
        ("--advertised-listeners PLAINTEXT://localhost:19092", False),
        ("--override advertised.listeners=PLAINTEXT://192.0.2.1:9092", False),
    ],
)
def test_an_advertised_address_without_a_listener_gets_a_warning(flags, warns, capsys):
    options_of(f"up {flags}")
    assert ("listens only on loopback" in capsys.readouterr().err) == warns


def test_a_command_inherits_no_login_and_no_faults_of_another_cluster(monkeypatch):
    outer = {"DUOLOG_COMMAND_CONFIG", "DUOLOG_CONSOLE_URL", "DUOLOG_FAULTS", "DUOLOG_FAULTS_URL"}
    for name in (*outer, "SCHEMA_REGISTRY_URL"):
        monkeypatch.setenv(name, "outer")
    found = Launcher(options_of("run")).environment()
    assert [name for name, value in found.items() if value == "outer"] == []
