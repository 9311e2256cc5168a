"""Settings: the order of the sources, typed values, and errors with setting, value and rule."""

import dataclasses
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.daemon.config import (
    HelpRequested,
    exit_on_config_error,
    field_docs,
    is_loopback,
    load_config,
    require,
)

ROOT = Path(__file__).resolve().parents[4]


@dataclass(frozen=True)
class EnsembleSettings:
    """Settings that are equal on every server."""

    tick_ms: int = 2_000
    """Length of a tick in milliseconds (`tickTime`)."""
    sync_limit_ticks: int = 5
    """Maximum delay
    of a follower."""

    def __post_init__(self) -> None:
        require(self.tick_ms > 0, "tick_ms", self.tick_ms, "must be above 0")


@dataclass(frozen=True)
class ServerSettings:
    """Settings of a single server."""

    port: int = 2181
    """Client port (`clientPort`)."""
    data_dir: str = field(default="data", metadata={"flag": "data"})
    """Directory of all data (`dataDir`)."""
    snapshot_bytes: int = 1 << 20
    """Number of log bytes between two snapshots."""
    ratio: float = 0.5
    """An arbitrary ratio."""
    insecure: bool = False
    """Allow a non-loopback address without authentication."""
    fsync: bool = True
    """Sync each write."""
    rack: str | None = None
    """Location of the machine."""
    metrics_port: int | None = None
    """Port of the metrics server; none disables it."""
    durability: Literal["fsync", "replicated"] = "fsync"
    """State of a write when it is acknowledged."""
    servers: tuple[str, ...] = ()
    """Addresses of the ensemble."""


CLASSES = (EnsembleSettings, ServerSettings)


def load(
    *argv: str, environ: dict[str, str] | None = None, file: str | None = None
) -> tuple[EnsembleSettings, ServerSettings]:
    def read_file(path: str) -> str:
        if file is None:
            raise FileNotFoundError(2, "No such file or directory", path)
        return file

    return load_config(CLASSES, argv, environ or {}, "ZKSERVER_", read_file)


def refused(*argv: str, **sources: Any) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        load(*argv, **sources)
    return caught.value


def test_defaults_apply_without_other_sources() -> None:
    assert load() == (EnsembleSettings(), ServerSettings())


def test_flags_override_the_environment_which_overrides_the_file() -> None:
    file = "tick_ms = 1\nport = 1\nratio = 1\nsync-limit-ticks = 9"
    environ = {"ZKSERVER_TICK_MS": "2", "ZKSERVER_PORT": "2", "PATH": "/bin"}
    ensemble, server = load("--config", "x.toml", "--tick-ms", "3", environ=environ, file=file)
    assert (ensemble.tick_ms, server.port, server.ratio) == (3, 2, 1.0)
    assert ensemble.sync_limit_ticks == 9
    assert isinstance(server.ratio, float)


def test_the_environment_can_name_the_file() -> None:
    ensemble, _ = load(environ={"ZKSERVER_CONFIG": "x.toml"}, file="tick_ms = 7")
    assert ensemble.tick_ms == 7


@pytest.mark.parametrize(
    ("argv", "name", "value"),
    [
        (["--port=1"], "port", 1),
        (["--port", "1", "--port", "2"], "port", 2),
        (["--port", "-1"], "port", -1),
        (["--data", "/srv/zk"], "data_dir", "/srv/zk"),
        (["--data="], "data_dir", ""),
        (["--snapshot-bytes", "64MiB"], "snapshot_bytes", 64 << 20),
        (["--snapshot-bytes", "3 kb"], "snapshot_bytes", 3_000),
        (["--snapshot-bytes", "5B"], "snapshot_bytes", 5),
        (["--snapshot_bytes", "1_000"], "snapshot_bytes", 1_000),
        (["--ratio", "0.25"], "ratio", 0.25),
        (["--insecure"], "insecure", True),
        (["--insecure=no"], "insecure", False),
        (["--no-fsync"], "fsync", False),
        (["--insecure", "--no-insecure"], "insecure", False),
        (["--rack", "a"], "rack", "a"),
        (["--rack", "none"], "rack", None),
        (["--metrics-port", "9"], "metrics_port", 9),
        (["--metrics-port="], "metrics_port", None),
        (["--durability", "replicated"], "durability", "replicated"),
        (["--servers", "a:1, b:2"], "servers", ("a:1", "b:2")),
        (["--servers="], "servers", ()),
    ],
)
def test_flags_are_converted_to_the_type_of_the_field(
    argv: list[str], name: str, value: object
) -> None:
    _, server = load(*argv)
    assert getattr(server, name) == value
    assert type(getattr(server, name)) is type(value)


@pytest.mark.parametrize(
    ("text", "milliseconds"), [("250", 250), ("250ms", 250), ("30s", 30_000), ("2m", 120_000)]
)
def test_a_duration_can_have_a_unit(text: str, milliseconds: int) -> None:
    assert load("--tick-ms", text)[0].tick_ms == milliseconds


def test_values_of_the_file_have_toml_types() -> None:
    file = 'insecure = true\nservers = ["a:1", "b:2"]\ndata = "/srv"\nsnapshot_bytes = "1KiB"'
    _, server = load("--config=x", file=file)
    assert server.insecure and server.servers == ("a:1", "b:2")
    assert (server.data_dir, server.snapshot_bytes) == ("/srv", 1024)


@pytest.mark.parametrize(
    ("argv", "rule"),
    [
        (["--tik-ms", "5"], "unknown (from --tik-ms); did you mean --tick-ms?"),
        (["--tickTime", "5"], "did you mean --tick-ms?"),
        (["--zzzz", "5"], "--help lists all settings"),
        (["--no-port"], "unknown (from --no-port)"),
        (["--no-fsync=1"], "unknown"),
        (["2181"], "use --name value"),
        (["--"], "use --name value"),
        (["--port"], "--port requires a value: use --port VALUE"),
        (["--port", "--insecure"], "requires a value"),
        (["--port", "http"], "must be a whole number (from --port)"),
        (["--port", "1.5"], "must be a whole number"),
        (["--port", "1KiB"], "must be a whole number"),
        (["--snapshot-bytes", "64 parsecs"], 'a number with a unit, such as "64MiB"'),
        (["--tick-ms", "MiB"], 'a number with a unit, such as "30s"'),
        (["--ratio", "nan"], "must be a number"),
        (["--ratio", "much"], "must be a number"),
        (["--insecure=maybe"], "must be true or false"),
        (["--durability", "hope"], "must be one of fsync, replicated"),
        (["--tick-ms", "0"], "must be above 0"),
        (["--config", "missing.toml"], "cannot be read: No such file"),
    ],
)
def test_the_error_for_an_invalid_flag_names_the_rule(argv: list[str], rule: str) -> None:
    assert rule in str(refused(*argv))


@pytest.mark.parametrize(
    ("file", "rule"),
    [
        ("tik_ms = 5", "unknown (from file x); did you mean tick_ms?"),
        ('port = "http"', "must be a whole number (from file x)"),
        ("port = true", "must be a whole number"),
        ("port = 1.5", "must be a whole number"),
        ("ratio = false", "must be a number"),
        ("data = 5", "must be a string"),
        ("insecure = 2", "must be true or false"),
        ("servers = 5", "must be a list"),
        ("servers = [5]", "must be a string"),
        ("[port]\nx = 1", "must be a whole number"),
        ("tick-ms = 1\ntick_ms = 2", "occurs twice"),
        ("port = ", "is not valid TOML"),
        ("config = 'y'", "unknown"),
    ],
)
def test_the_error_for_an_invalid_file_names_the_rule(file: str, rule: str) -> None:
    assert rule in str(refused("--config", "x", file=file))


def test_the_error_for_an_invalid_variable_names_the_rule() -> None:
    unknown = refused(environ={"ZKSERVER_TIK_MS": "5"})
    assert (unknown.field, unknown.value) == ("ZKSERVER_TIK_MS", "5")
    assert "did you mean ZKSERVER_TICK_MS?" in unknown.rule
    wrong = refused(environ={"ZKSERVER_PORT": "10.0.0.1:2181"})
    assert (wrong.field, wrong.value) == ("port", "10.0.0.1:2181")
    assert wrong.rule == "must be a whole number (from environment variable ZKSERVER_PORT)"


def test_a_setting_without_a_default_is_required() -> None:
    @dataclass(frozen=True)
    class Strict:
        """Strict."""

        server_id: int

    with pytest.raises(ConfigError, match=r"^--server-id is required$"):
        load_config((Strict,), [], {}, "X_")
    (strict,) = load_config((Strict,), ["--server-id", "3"], {}, "X_")
    assert strict.server_id == 3


def test_help_lists_every_setting_with_default_and_documentation() -> None:
    with pytest.raises(HelpRequested) as caught:
        load("--port", "1", "--help")
    text = str(caught.value)
    for line in (
        "usage: zkserver",
        "--tick-ms INT",
        "Length of a tick in milliseconds (`tickTime`). (default: 2000)",
        "Maximum delay of a follower. (default: 5)",
        "--data STR",
        "--insecure | --no-insecure",
        "--durability fsync|replicated",
        "--servers STR,...",
        "(default: none)",
        "ZKSERVER_PORT",
    ):
        assert line in text
    with pytest.raises(HelpRequested):
        load("-h")


def test_every_field_has_a_docstring() -> None:
    for each in CLASSES:
        assert field_docs(each).keys() == {entry.name for entry in dataclasses.fields(each)}


def test_a_configuration_error_ends_the_program_with_one_line(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(SystemExit) as caught:
        exit_on_config_error("zkserver", lambda: load("--port", "x"))
    assert caught.value.code == 2
    assert capsys.readouterr().err == (
        "zkserver: setting port = 'x': must be a whole number (from --port)\n"
    )
    with pytest.raises(SystemExit) as caught:
        exit_on_config_error("zkserver", lambda: load("--help"))
    assert caught.value.code == 0
    assert "usage: zkserver" in capsys.readouterr().out
    assert exit_on_config_error("zkserver", lambda: 5) == 5


def test_flags_alone_do_not_import_the_parsers() -> None:
    code = (
        "import sys; from dataclasses import dataclass\n"
        "from duolog_runtime.daemon.config import *\n"
        "@dataclass(frozen=True)\n"
        "class S:\n    port: int = 1\n"
        "assert load_config((S,), ['--port', '2'], {}, 'X_') == (S(2),)\n"
        "late = {'argparse', 'difflib', 'tomllib', 'textwrap', 'asyncio'}\n"
        "assert not late & sys.modules.keys(), late & sys.modules.keys()"
    )
    path = f"{ROOT / 'protocol'}:{ROOT / 'runtime'}"
    subprocess.run([sys.executable, "-c", code], env={"PYTHONPATH": path}, check=True)


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("localhost", True),
        ("127.0.0.1", True),
        ("127.8.9.10", True),
        ("::1", True),
        ("127.example.org", False),
        ("127.0.0.1.example.org", False),
        ("0.0.0.0", False),
        ("::", False),
        ("", False),
        ("128.0.0.1", False),
    ],
)
def test_is_loopback(host: str, expected: bool) -> None:
    assert is_loopback(host) is expected


@pytest.mark.parametrize("encoding", ["utf-16", "latin-1"])
def test_a_file_in_another_encoding_is_refused(encoding: str, tmp_path: Path) -> None:
    path = tmp_path / "x.toml"
    path.write_bytes('rack = "Zoë"\r\n'.encode(encoding))
    with pytest.raises(ConfigError, match="is not UTF-8: save it in that encoding"):
        load_config((ServerSettings,), ["--config", str(path)], {}, "ZKSERVER_")


def test_a_file_with_a_byte_order_mark(tmp_path: Path) -> None:
    path = tmp_path / "x.toml"
    path.write_bytes('rack = "Zoë"\r\n'.encode("utf-8-sig"))
    (settings,) = load_config((ServerSettings,), ["--config", str(path)], {}, "ZKSERVER_")
    assert settings.rack == "Zoë"


def test_a_huge_file_is_not_read_to_its_end(tmp_path: Path) -> None:
    (path := tmp_path / "huge.toml").write_text("#" * (4 << 20) + "\n")
    with pytest.raises(ConfigError, match="more than 4,194,304 characters"):
        load_config(CLASSES, ["--config", str(path)], {}, "ZKSERVER_")
