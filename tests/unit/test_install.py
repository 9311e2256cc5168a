"""`make install` replaces an installation only with one that works."""

import subprocess

import pytest
from tools import install


def build(environment, release):
    (environment / "bin").mkdir(parents=True)
    (environment / "pyvenv.cfg").touch()
    for name in install.COMMANDS:
        (environment / "bin" / name).write_text(f"#!{environment}/bin/python\n{release}")
    if release == "broken":
        raise subprocess.CalledProcessError(1, "pip")


@pytest.mark.parametrize(("release", "installed"), [("new", "new"), ("broken", "old")])
def test_the_commands_belong_to_the_last_successful_run(tmp_path, monkeypatch, release, installed):
    monkeypatch.setattr(install, "_build", lambda folder: build(folder, "old"))
    assert install.main(tmp_path) == 0
    monkeypatch.setattr(install, "_build", lambda folder: build(folder, release))
    assert bool(install.main(tmp_path)) == (release == "broken")

    script = (tmp_path / "bin/duolog").read_text()
    assert script == f"#!{tmp_path}/share/duolog/bin/python\n{installed}"
    assert [path.name for path in (tmp_path / "share").iterdir()] == ["duolog"]
