"""`zkserver import` takes the directory and the ids from a settings file."""

import shutil
from pathlib import Path
from random import Random

import pytest

from duolog_protocol.errors import DataDirectoryError
from duolog_runtime.disk.files import RealFiles
from tests.harness import ROOT
from zkserver.storage.epoch_files import read_identity, write_identity
from zkserver.storage.recovery import DataDirectory

from ..tools_support import make_directory, run

MEMBERS = "".join(f"server.{n}=127.0.0.1:700{n}:800{n}\n" for n in (0, 1, 2))
TOML = 'data = "new"\nserver_id = 2\nservers = ["1=127.0.0.1:7001", "2=127.0.0.1:7002"]\n'


@pytest.fixture(autouse=True)
def _exported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    make_directory(tmp_path / "old")
    Path("all.json").write_text(run("export", "old", "--json")[1], encoding="utf-8")


def import_with(name: str, text: str, *flags: object) -> tuple[int, str, str]:
    Path(name).write_text(text)
    return run("import", "--from-json", "all.json", "--config", name, *flags)


@pytest.mark.parametrize("name", ["zk.toml", "zk.conf"])
def test_a_toml_file_gives_the_directory_and_both_ids(name: str) -> None:
    assert import_with(name, f"{TOML}ensemble_id = 7")[0] == 0
    assert read_identity(RealFiles(), "new") == (7, 2)


@pytest.mark.parametrize(("myid", "server_id"), [(2, 2), (0, 255)])
def test_a_zoo_cfg_gives_them_with_myid(myid: int, server_id: int) -> None:
    Path("new").mkdir()
    Path("new/myid").write_text(f"{myid}\n")
    assert import_with("zoo.cfg", f"dataDir=new\n{MEMBERS}")[0] == 0
    assert read_identity(RealFiles(), "new") == (1, server_id)


def test_the_zoo_cfg_of_an_apache_member_gives_its_ids() -> None:
    shutil.copytree(ROOT / "tests/data/zookeeper-3.8.0/ensemble", "apache")
    Path("apache/myid").write_text("2\n")
    Path("zoo.cfg").write_text(f"dataDir=apache\n{MEMBERS}")
    assert run("import", "--from", "zoo.cfg", "--data", "new")[0] == 0
    assert (read_identity(RealFiles(), "new"), Path("new/myid").read_text()) == ((1, 2), "2\n")


@pytest.mark.parametrize(
    ("name", "text", "flags", "problem"),
    [
        ("zk.toml", TOML, (), "does not set ensemble_id"),
        ("zk.toml", TOML, ("--server-id", 5), "does not list server 5"),
        ("zk.toml", "servers = [", (), "zk.toml"),
        ("zoo.cfg", f"dataDir=new\n{MEMBERS}", (), "add --server-id"),
        ("zoo.cfg", "clientPort=2181", (), "requires --data"),
    ],
)
def test_incomplete_settings_create_nothing(name, text, flags, problem) -> None:
    code, _, error = import_with(name, text, *flags)
    assert (code, Path("new").exists()) == (2, False)
    assert problem in error


def test_the_exported_server_keeps_its_old_files_in_a_subdirectory() -> None:
    Path("old/notes.txt").touch()
    assert import_with("zoo.cfg", f"dataDir=old\n{MEMBERS}", "--server-id", 2)[0] == 0
    assert read_identity(RealFiles(), "old") == (1, 2)
    for directory in ("old", "old/before-import.1"):
        assert run("export", directory, "--json")[1] == Path("all.json").read_text("utf-8")


def test_an_export_that_differs_replaces_nothing() -> None:
    run("import", "--from-json", "all.json", "--data", "new", "--drop-sessions")
    names = sorted(Path("new").iterdir())
    code, _, error = import_with("zk.toml", f"{TOML}ensemble_id = 7")
    assert (code, sorted(Path("new").iterdir())) == (2, names)
    assert "export it again" in error


def test_an_imported_directory_runs_standalone_until_it_has_been_a_member() -> None:
    assert import_with("zoo.cfg", f"dataDir=new\n{MEMBERS}", "--server-id", 2)[0] == 0
    data = DataDirectory(RealFiles(), "new", 1, Random(1), is_standalone=True)
    data.close()
    assert data.identity == (1, 2)

    write_identity(RealFiles(), "new", data.identity, is_member=True)
    with pytest.raises(DataDirectoryError, match="restore the server list"):
        DataDirectory(RealFiles(), "new", 1, Random(1), is_standalone=True)
