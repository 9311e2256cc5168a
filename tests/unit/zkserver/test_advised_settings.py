"""Advised settings work in a zoo.cfg, and advised commands parse and have a scenario."""

import ast

import pytest

from duolog_protocol.errors import ConfigError
from duolog_protocol.remedies import Context, render
from duolog_runtime.settings.properties import read_java_properties
from tests.harness import ROOT
from tests.unit.zkserver.tools_support import make_directory
from zkserver.__main__ import _settings
from zkserver.server.own_address import loopback_advice
from zkserver.tools.cli import _parser
from zkserver.zoo_config import ZooSettings
from zkserver.zoo_names import ADVISED

DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
VALUES = {
    "peer_listen_on_all": ("true", True),
    "super_digests": (DIGEST, (DIGEST,)),
    "four_letter_words": ("cons", ("cons", "srvr")),
}
COMPOUND = {"servers", "tls_certificate_file", "peer_tls_certificate_file"}
"""ZooKeeper needs several lines for each of these."""
WITH_SCENARIO = {"enforce_auth_schemes", "tls_client_auth", "tls_required"}
"""These need users or certificates, so test_zkserver_advice.py applies them."""


@pytest.mark.parametrize("field", sorted(ADVISED.keys() - COMPOUND - WITH_SCENARIO))
def test_the_advised_name_changes_the_setting(field, tmp_path):
    number = 1 << 28 if field.endswith("_bytes") else 7001
    text, expected = VALUES.get(field, (str(number), number))
    name, lines, flags = ADVISED[field], [f"dataDir={tmp_path}", "clientPort=2181"], []
    if name.startswith("--"):
        flags = [name, text]
    else:
        lines.append(f"{name}={text}")
    (tmp_path / "zoo.cfg").write_text("\n".join(lines))
    given = read_java_properties("file", str(tmp_path / "zoo.cfg"))

    configs = _settings(flags, {}, ZooSettings(given, environ={}))
    assert [getattr(config, field) for config in configs if hasattr(config, field)] == [expected]


def advised_commands():
    """Yield the words of each `Command` after `zkserver`, with "1" for a computed word."""
    for path in (ROOT / "zkserver").rglob("*.py"):
        source = path.read_text()
        if "Command(" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Call(
                    func=ast.Name(id="Command"),
                    args=[ast.Tuple(elts=[ast.Constant(value="zkserver"), *words]), *_],
                ):
                    fixed = [word for word in words if not isinstance(word, ast.Starred)]
                    yield [word.value if isinstance(word, ast.Constant) else "1" for word in fixed]


def test_each_advised_tool_parses_and_each_change_has_a_scenario():
    scenarios = (ROOT / "tests/integration/cli/test_zkserver_advice.py").read_text()
    commands = list(advised_commands())
    assert {"export", "import"} <= {words[0] for words in commands}
    for words in commands:
        if words[0] in ("check", "export") or words[1] in ("dump", "list"):
            _parser().parse_args(words)
        else:
            assert f'paste("{words[0]}' in scenarios, words


def test_data_in_the_log_directory_stops_only_a_start_that_would_miss_it(tmp_path):
    def load(data, logs, *flags):
        given = {"datadir": str(tmp_path / data), "datalogdir": str(tmp_path / logs)}
        _settings(flags, {}, ZooSettings(given))

    make_directory(tmp_path / "used")
    (tmp_path / "apache/version-2/log.1").mkdir(parents=True)
    with pytest.raises(ConfigError, match=r"set dataDir=.*used$"):
        load("new", "used")

    load("new", "used", "--data", str(tmp_path / "used"))
    load("used", "used")
    load("new", "missing")
    load("new", "apache")


def test_a_name_that_resolves_to_loopback_is_explained():
    advice = render(loopback_advice("zk1", ["127.0.1.1"]), Context(setting_names=ADVISED))
    assert "zk1 resolves to 127.0.1.1" in advice and "quorumListenOnAllIPs=true" in advice
    assert not loopback_advice("localhost", ["127.0.0.1"])
    assert not loopback_advice("zk1", ["127.0.1.1", "10.0.0.1"])
