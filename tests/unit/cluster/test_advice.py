"""Printed commands parse, reach the user's cluster, and have a scenario if they change anything."""

import re
import shlex
from contextvars import copy_context

import pytest

from duolog_cluster.cli.common.partial_results import in_parts
from duolog_cluster.cli.remedies import rendered
from duolog_protocol.errors import Error, UnknownTopicOrPartitionError
from kbroker.settings.broker_config import BrokerConfig, field_of
from tests.harness import ROOT
from tests.harness.advice import (
    advised_settings,
    commands_in,
    kind_of,
    messages,
    parser_of,
    usage_error,
)
from zkserver.config import ServerConfig
from zkserver.zoo_names import ADVISED, TEXTS

SCENARIOS = ROOT / "tests/integration/cli/test_pasted_advice.py"
READING = (
    "describe",
    "export-offsets",
    "generate",
    "health",
    "list",
    "read",
    "refusals",
    "status",
    "tree",
)
STARTING = ("console", "registry", "run", "secure", "server", "up", "down")


def test_each_command_parses_and_each_change_has_a_scenario():
    changes = set()
    for words in (words for text in messages() for words in commands_in(text)):
        if words[0] in ("1", "--help") or words in (["help", "1"], ["help", "COMMAND"]):
            continue  # "1" is a computed verb
        verb = words[1] if words[0] == "help" else words[0]
        if verb in STARTING:
            reference = (ROOT / f"docs/reference/commands/{verb}.md").read_text()
            assert all(word in reference for word in words if word.startswith("-")), words
            continue

        filled = ["1" if word == "BROKER" else word for word in words]
        assert not usage_error(filled), words
        is_help = words[0] == "help" or "--help" in words
        if not is_help and len(words) > 2 and words[1] not in READING:
            changes.add(kind_of(words))

    pasted = re.findall(r'\.paste\(\s*"([^"]+)"', SCENARIOS.read_text())
    assert "cluster elect-leaders --unclean" in changes
    assert changes - set(pasted) == set()


def test_each_advised_setting_exists_and_has_a_scenario():
    scenarios = "".join(path.read_text() for path in SCENARIOS.parent.glob("test_*_advice.py"))
    applied = set(re.findall(r'advised\(.*?, "([\w.-]+)"\)', scenarios))
    known = {*BrokerConfig.__dataclass_fields__, *ServerConfig.__dataclass_fields__, *TEXTS}

    names = advised_settings()
    assert "accept_older_metadata" in names
    for name in names:
        assert field_of(name).lower() in known, name
        assert {name, ADVISED.get(name)} & applied, name


def test_each_advised_page_and_section_exists():
    links = re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", "\n".join(messages()))
    assert links
    for page, anchor in links:
        headings = re.findall(r"(?m)^#+ (.*)", (ROOT / page).read_text().lower())
        anchors = [re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings]
        assert anchor in ("", *anchors), (page, anchor)


def advised_after(line, command):
    def advise():
        verb, *words = shlex.split(line)
        parser_of(verb).parse_args(words)
        return rendered(f"`duolog {command}`").strip("`").removeprefix(f"duolog {command}").strip()

    return copy_context().run(advise)


@pytest.fixture
def profile(tmp_path, monkeypatch):
    (tmp_path / "duolog").mkdir()
    (tmp_path / "duolog/profiles.toml").write_text('[profiles.p]\nbootstrap_servers = "p:1"')
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@pytest.mark.parametrize(
    ("line", "command", "options"),
    [
        ("topic list", "group list", ""),
        ("topic list --profile p", "group list", "--profile p"),
        ("topic list --profile p", "zk status", "--profile p"),
        ("topic list -b k:1 --ssl-cafile 'my ca'", "group list", "-b k:1 --ssl-cafile 'my ca'"),
        ("topic list -b k:1 --sasl-plain-username ann", "zk status", "-z HOST:PORT"),
        ("topic list --sasl-password-file /dev/fd/63", "group list", "--sasl-password-file FILE"),
        ("consume t -b k:1 -r http://ann:secret@r", "group list", "-b k:1"),
        ("cluster health -b k:1 -z z:2/c", "cluster rebuild", "-z z:2/c"),
        ("cluster health -b k:1 -z z:2", "aside list", "-b k:1"),
        ("zk ls -z z:2 --auth digest:ann:secret", "zk tree", "-z z:2 --digest-file FILE"),
        ("cluster rebuild -z z:2 --digest-file d", "cluster health", "-b HOST:PORT"),
    ],
)
def test_advice_keeps_the_address_and_the_login_but_no_secret(line, command, options, profile):
    assert advised_after(line, command) == options


def test_a_terminal_also_gets_the_profile_of_a_variable(profile, monkeypatch):
    monkeypatch.setenv("DUOLOG_PROFILE", "p")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert advised_after("topic list", "group list") == "--profile p"
    assert advised_after("topic list -b k:1", "group list") == "-b k:1"


def test_an_error_of_one_part_keeps_its_remedy():
    with pytest.raises(Error, match=r"topic list.*other changes"), in_parts(2, "duolog acl list"):
        raise UnknownTopicOrPartitionError("no topic 't'")
