"""Profiles, and the syntax of times."""

import time

import pytest

from duolog import ConfigError
from duolog_cluster.__main__ import main
from duolog_cluster.cli import zk
from duolog_cluster.cli.admin import cluster, schema
from duolog_cluster.cli.common.cluster_choice import ClusterSource
from duolog_cluster.cli.common.times import time_ms, time_text
from duolog_cluster.cli.records import consume


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.delenv("SCHEMA_REGISTRY_URL", raising=False)
    for each in ("BOOTSTRAP_SERVERS", "COMMAND_CONFIG", "PROFILE", "ZOOKEEPER"):
        monkeypatch.delenv(f"DUOLOG_{each}", raising=False)
    prod = ["-b", "prod:1", "-z", "zk:2", "-r", "http://ann:secret@r", "--sasl-plain-username=ann"]
    assert main(["profile", "set", "prod", *prod]) == main(["profile", "use", "prod"]) == 0
    assert main(["profile", "set", "test", "-b", "test:1"]) == 0
    return tmp_path / "duolog/profiles.toml"


def target(*words):
    options = consume._parser().parse_args(["t", *words])
    return options.bootstrap_servers, options.sasl_plain_username


def registry(*words):
    return consume._parser().parse_args(["t", *words]).registry


def test_the_default_profile_gives_all_options():
    assert target() == ("prod:1", "ann")
    assert registry("--decode") == "http://ann:secret@r" and registry() is None
    assert zk._parser().parse_args(["ls"]).zookeeper == "zk:2"
    assert cluster._parser().parse_args(["health"]).zookeeper == "zk:2"


def test_another_address_gets_nothing_from_the_default_profile(monkeypatch):
    assert target("-b", "other:1") == ("other:1", None)
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "temporary:1")
    assert target() == ("temporary:1", None)
    with pytest.raises(ConfigError, match="of DUOLOG_BOOTSTRAP_SERVERS has no registry: add it"):
        schema._parser().parse_args(["delete", "orders-value"])
    with pytest.raises(ConfigError, match="of DUOLOG_BOOTSTRAP_SERVERS has no zookeeper"):
        zk._parser().parse_args(["rm", "/app"])


def test_a_missing_address_comes_only_from_a_source_of_the_same_cluster(monkeypatch):
    assert registry("--decode", "-b", "localhost:9092") == "127.0.0.1:8081"
    assert registry("--decode", "-b", "prod:1") == "http://ann:secret@r"
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "dev:1,dev:2")
    monkeypatch.setenv("SCHEMA_REGISTRY_URL", "http://dev")
    assert registry("--decode") == registry("--decode", "-b", "dev:2") == "http://dev"
    for other in ("other:1", "localhost:9092"):
        with pytest.raises(ConfigError, match=f"-b {other} has no registry: add it with -r"):
            registry("--decode", "-b", other)
    assert registry("-b", "other:1", "-r", "http://other") == "http://other"


def test_the_variable_of_a_registry_redirects_only_commands_that_use_one(monkeypatch):
    monkeypatch.setenv("SCHEMA_REGISTRY_URL", "http://dev")
    assert target() == ("prod:1", "ann")
    assert schema._parser().parse_args(["list"]).registry == "http://dev"
    with pytest.raises(ConfigError, match="of SCHEMA_REGISTRY_URL has no brokers"):
        target("--decode")


def test_the_brokers_of_a_file_rank_with_the_flag_or_variable_that_names_it(monkeypatch, tmp_path):
    (path := tmp_path / "client.properties").write_text("bootstrap.servers=file:1")
    monkeypatch.setenv("DUOLOG_COMMAND_CONFIG", str(path))
    assert target() == ("file:1", None)
    with pytest.raises(ConfigError, match="has no registry"):
        schema._parser().parse_args(["list"])
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "dev:1")
    assert target() == ("dev:1", None)
    assert target("--command-config", str(path)) == ("file:1", None)


def test_two_variables_must_name_one_cluster(monkeypatch):
    monkeypatch.setenv("DUOLOG_PROFILE", "prod")
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "prod:1")
    assert target() == ("prod:1", "ann")
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "temporary:1")
    with pytest.raises(ConfigError, match="not the cluster of DUOLOG_BOOTSTRAP_SERVERS: unset one"):
        target()
    assert target("--profile", "test") == ("test:1", None)


def test_another_chroot_is_another_cluster():
    def source(address):
        return ClusterSource("", {"zookeeper": address})

    assert source("a:1,b:1/shop").is_same_cluster(source("A:1/shop/"))
    assert source("a:1/").is_same_cluster(source("a:1"))
    for other in "a:1", "a:1/Shop", "a:1/shop/test":
        assert source("a:1,b:1/shop").differences(source(other)) == ["zookeeper"]


def test_an_empty_name_selects_no_default(monkeypatch):
    for flag in ("--profile", "-b", "-r"):
        with pytest.raises(ConfigError, match=f"{flag} is empty"):
            target(flag, "")
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "")
    with pytest.raises(ConfigError, match="DUOLOG_BOOTSTRAP_SERVERS has no brokers"):
        target()
    monkeypatch.setenv("DUOLOG_PROFILE", "")
    with pytest.raises(ConfigError, match="DUOLOG_PROFILE is empty"):
        target()


def test_a_named_profile_replaces_the_environment_but_no_flag(monkeypatch):
    monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", "temporary:1")
    monkeypatch.setenv("DUOLOG_ZOOKEEPER", "temporary:2")
    assert target("--profile", "prod", "--sasl-plain-username=ben") == ("prod:1", "ben")
    assert cluster._parser().parse_args(["health", "--profile=test"]).zookeeper is None
    with pytest.raises(ConfigError, match="has no zookeeper"):
        zk._parser().parse_args(["ls", "--profile=test"])
    with pytest.raises(ConfigError, match="profile 'test' has no registry"):
        registry("--profile=test", "--decode")
    assert registry("--profile=test", "-r", "http://added") == "http://added"
    with pytest.raises(ConfigError, match="does not exist: use prod, test"):
        target("--profile", "Prod")


def test_the_list_hides_passwords_and_a_deleted_profile_is_no_default(file, capsys):
    assert main(["profile", "list"]) == 0
    assert "prod*    prod:1   zk:2       http://***@r  ann" in capsys.readouterr().out
    assert file.stat().st_mode & 0o077 == 0
    assert main(["profile", "delete", "prod"]) == 0
    assert target() == ("127.0.0.1:9092", None)


def test_the_list_hides_the_secret_path_of_a_registry(capsys):
    assert main(["profile", "set", "prod", "-r", f"http://r/login-{'0f' * 16}"]) == 0
    assert main(["profile", "list"]) == 0
    assert " http://r/login-*** " in capsys.readouterr().out


def test_a_file_from_an_editor_is_read_or_its_mistake_named(file):
    file.write_bytes(file.read_text().replace("\n", "\r\n").encode("utf-8-sig"))
    assert target() == ("prod:1", "ann")
    for text, problem in (
        ("[profiles.a]\nhost = 'x'", "invalid entry 'host' in profile 'a'"),
        ("a =", "TOML"),
    ):
        file.write_text(text)
        with pytest.raises(ConfigError, match=problem):
            target()


@pytest.mark.parametrize(
    "text",
    ["86400000", "@86400000", "1970-01-02", "1970-01-02T01:00:00+01:00", "1970-01-02 00:00Z"],
)
def test_a_time_has_several_forms(text):
    assert time_ms("--until", text) == 86_400_000


@pytest.mark.parametrize(
    "text",
    [
        "1769817600",
        "@1769817600",
        "1769817600.0",
        "1769817600000",
        "20260131",
        "202601310000",
        "20260131000000",
    ],
)
def test_digits_are_seconds_or_ms_or_a_date(text):
    assert time_text(time_ms("--until", text)) == "2026-01-31T00:00:00Z"


@pytest.mark.parametrize("text", ["2601310800", "260131080000"])
def test_a_date_with_a_short_year_is_refused(text):
    with pytest.raises(ConfigError, match=f"two-digit year: write 20{text},"):
        time_ms("--before", text)
    assert time_text(time_ms("--before", f"20{text}")) == "2026-01-31T08:00:00Z"


def test_doubtful_digits_are_refused_or_explained(capsys):
    with pytest.raises(
        ConfigError, match="write 2026-01-31T08:00 for the date, or 2026013108000 for"
    ):
        time_ms("--until", "2026013108")
    assert time_ms("--until", "2026") == 2026
    assert "which is 1970-01-01T00:00:02.026Z" in capsys.readouterr().err


@pytest.mark.parametrize("text", ["1h30m", "-90m", "PT1H30M", "1.5h", "5400000ms"])
def test_an_age_is_a_time(text, monkeypatch):
    monkeypatch.setattr(time, "time_ns", lambda: 6 * 10**12)
    assert time_ms("--until", text) == 600_000


@pytest.mark.parametrize(
    "text", ["", "P", "1M", "last week", "2026-13-01", "9" * 30, "1769817600000000", "20261301"]
)
def test_other_texts_are_no_times(text):
    with pytest.raises(ConfigError, match="must be a date and time"):
        time_ms("--until", text)


def test_an_option_in_seconds_takes_a_duration(capsys):
    parse = cluster._parser().parse_args
    assert [parse(["health", "--wait", x]).wait for x in ("90", "1m30s", "500ms")] == [90, 90, 0.5]
    with pytest.raises(SystemExit):
        parse(["health", "--wait", "soon"])
    assert "'soon' must be a number of seconds, or a duration" in capsys.readouterr().err


def test_other_brokers_do_not_inherit_the_old_zkservers(capsys):
    change = ["profile", "set", "work"]
    assert main([*change, "-b", "old:1", "-z", "old:2"]) == 0
    assert main([*change, "-b", "old:1,old:3"]) == 0
    assert main([*change, "-b", "new:1"]) == 2
    assert "still has -z old:2" in capsys.readouterr().err
    assert main([*change, "-b", "new:1", "-z", ""]) == 0
