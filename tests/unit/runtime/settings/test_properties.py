"""Properties files give Java's entries; `make differential-properties` compares with Java."""

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.settings.given import Given, GivenSettings
from duolog_runtime.settings.properties import read_java_properties


def read(tmp_path, text):
    (tmp_path / "file").write_bytes(text.encode())
    return read_java_properties("file", str(tmp_path / "file"))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=1\\ \nb=2", {"a": "1", "b": "2"}),
        ("sasl.jaas.config=A \\ \nB;\\ \nb=2", {"sasl.jaas.config": "A B;", "b": "2"}),
        ("a=1\\\\\nb=2", {"a": "1\\", "b": "2"}),
        ("a=1 \\\r\n\t 2\\\n\nb=3", {"a": "1 2", "b": "3"}),
        ("# comment \\\na=1,\\\n#2", {"a": "1,#2"}),
        ("\\\n# comment\na\\\n b : \\u00\\\n41\\", {"ab": "A"}),
        ("a=1\\\u2028\nb=\x852\v3", {"a": "1\u2028", "b": "\x852\v3"}),
    ],
)
def test_lines_are_continued_as_in_java(tmp_path, text, expected):
    assert read(tmp_path, text) == expected


@pytest.mark.parametrize("value", ["C:\\users\\hunter2", "\\ud83dhunter2"])
def test_a_wrong_escape_is_refused_without_its_value(tmp_path, value):
    with pytest.raises(ConfigError, match="line 2 has") as refused:
        read(tmp_path, f"a=1\nb={value}")
    assert "hunter2" not in str(refused.value)


def test_origins_and_problems_survive_a_merge(tmp_path):
    variables = GivenSettings()
    variables.add(Given("acl", "", "KAFKA_ACL", "is not read"))
    merged = {"log.dirs": "/a"} | read(tmp_path, "Log.Dirs=/b") | variables | {"port": "1"}
    assert (merged["log.dirs"], merged.origin_of("log.dirs")) == ("/b", "Log.Dirs")
    with pytest.raises(ConfigError, match=r"KAFKA_ACL.*is not read"):
        merged.entries["acl"].check()


def read_for_server(tmp_path, monkeypatch, line, *, is_windows):
    monkeypatch.setattr("duolog_runtime.settings.properties.IS_WINDOWS", is_windows)
    (tmp_path / "file").write_text(line)
    return read_java_properties("file", str(tmp_path / "file"), checks_paths=True)


@pytest.mark.parametrize(
    ("name", "written", "value"),
    [
        ("dataDir", r"C:\Users\AppData", "C:UsersAppData"),
        ("dataDir", r"\tmp\zookeeper", "\tmpzookeeper"),
        ("log.dirs", r"C:\tmp\kafka-logs", "C:\tmpkafka-logs"),
        ("ssl.keyStore.location", r"C:/keys\new.jks", "C:/keys\new.jks"),
    ],
)
def test_only_windows_refuses_a_path_with_escapes(tmp_path, monkeypatch, name, written, value):
    line = f"{name}={written}"
    found = read_for_server(tmp_path, monkeypatch, line, is_windows=False)
    assert found == {name.lower(): value.strip()}
    with pytest.raises(ConfigError, match=r"write / or \\\\ ") as caught:
        read_for_server(tmp_path, monkeypatch, line, is_windows=True)
    assert (caught.value.field, caught.value.value) == (name, value)


@pytest.mark.parametrize(
    "line", ["dataDir=C:/tmp\t", r"log.dirs=C:\\tmp", r"log.dir=C\:/tmp", "dataDir=zk", "rack=a:b"]
)
def test_windows_accepts_whole_paths_and_other_settings(tmp_path, monkeypatch, line):
    assert len(read_for_server(tmp_path, monkeypatch, line, is_windows=True)) == 1
