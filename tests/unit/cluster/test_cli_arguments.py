"""Options may stand before, between and after the other arguments of a command."""

from itertools import permutations

import pytest

from duolog_cluster.cli import zk
from duolog_cluster.cli.admin import group, topic
from duolog_cluster.cli.records import produce


@pytest.mark.parametrize("words", list(permutations([("t",), ("-K", ":"), ("-q",), ("-p", "3")])))
def test_the_order_of_options_does_not_matter(words: tuple[tuple[str, ...], ...]) -> None:
    for files in ([], ["a.txt"], ["a.txt", "-"]):
        flat = [each for word in words for each in (*word, *(files if word == ("t",) else ()))]
        found = produce._parser().parse_args(flat)
        assert (found.topic, found.files) == ("t", files)
        assert (found.key_separator, found.quiet, found.partition) == (":", True, 3)


def test_files_can_be_on_both_sides_of_an_option() -> None:
    found = produce._parser().parse_args(["t", "a", "-q", "b", "--acks=1", "c"])
    assert (found.topic, found.files, found.acks) == ("t", ["a", "b", "c"], "1")
    found = produce._parser().parse_args(["-q", "--", "t", "-a"])
    assert (found.topic, found.files, found.acks) == ("t", ["-a"], "all")


def test_subcommands_accept_any_order_too() -> None:
    assert topic._parser().parse_args(["create", "a", "-p", "2", "b"]).names == ["a", "b"]
    reset = ["reset-offsets", "--to-offset", "-5", "g", "--execute", "t1", "t2"]
    found = group._parser().parse_args(reset)
    assert (found.group, found.topics, found.to_offset) == ("g", ["t1", "t2"], -5)
    found = zk._parser().parse_args(["create", "-s", "/a", "--json", "data"])
    assert (found.path, found.data, found.sequence) == ("/a", "data", True)
    found = zk._parser().parse_args(["lock", "/l", "--timeout", "3", "--", "ls", "-l"])
    assert (found.path, found.command, found.timeout) == ("/l", ["ls", "-l"], 3.0)


def test_unknown_options_and_missing_arguments_are_refused(
    capsys: pytest.CaptureFixture[str],
) -> None:
    for words, problem in ((["t", "--nope"], "--nope"), (["-q"], "required: TOPIC")):
        with pytest.raises(SystemExit) as ended:
            produce._parser().parse_args(words)
        assert ended.value.code == 2
        assert problem in capsys.readouterr().err


@pytest.mark.parametrize(
    ("given", "same"),
    [
        ("-z host:1 --json ls /", "ls / --json -z host:1"),
        ("-z get ls /", "ls / -z get"),
        ("--zookeeper=host:1 set /a get", "set /a get -z host:1"),
        ("-z host:1 quota list /a", "quota list /a -z host:1"),
    ],
)
def test_options_may_precede_the_subcommand(given: str, same: str) -> None:
    parse = zk._parser().parse_args
    assert parse(given.split()) == parse(same.split())


def test_an_argument_of_a_misspelled_subcommand_is_not_run() -> None:
    with pytest.raises(SystemExit):
        zk._parser().parse_args(["--json", "sett", "get"])
