"""Installs the commands for `make install`: `python -m tools.install PREFIX`.

They get an environment of their own, because many systems don't let pip change the system's. It is
built beside the previous one, and replaces that only once it works. This module needs only the
standard library of Python 3.11.
"""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
COMMANDS = ("zkserver", "kbroker", "duolog")


def _build(environment):
    """Create an environment with working commands. Raises CalledProcessError."""
    subprocess.run([sys.executable, "-m", "venv", "--clear", environment], check=True)
    python = environment / "bin/python"
    pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, f"{ROOT}[console]"], check=True)

    # duolog works without these packages, which need a compiler where they have no wheels.
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for requirement in project["optional-dependencies"]["native"]:
        if subprocess.run([*pip, requirement], capture_output=True, check=False).returncode:
            print(f"left out the optional {requirement}, which pip cannot install here", flush=True)

    for name in COMMANDS:
        command = [environment / "bin" / name, "--version"]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


def _replace(environment, new):
    """Move a new environment into place. Only its scripts and `pyvenv.cfg` contain its path."""
    for path in (new / "pyvenv.cfg", *(new / "bin").iterdir()):
        if path.is_file() and not path.is_symlink():
            text = path.read_bytes()
            if b"\0" not in text:
                path.write_bytes(text.replace(bytes(new), bytes(environment)))

    old = environment.with_suffix(".old")
    if environment.exists():
        shutil.rmtree(old, ignore_errors=True)
        environment.rename(old)
    new.rename(environment)
    shutil.rmtree(old, ignore_errors=True)


def main(prefix):
    environment, links = prefix / "share/duolog", prefix / "bin"
    new = environment.with_suffix(".new")
    print("installing duolog; with a C compiler, this takes a minute or more ...", flush=True)
    try:
        links.mkdir(parents=True, exist_ok=True)
        _build(new)
        _replace(environment, new)
    except (subprocess.CalledProcessError, OSError) as error:
        reason = error if isinstance(error, OSError) else "see the error above"
        return f"duolog was not installed, and an earlier installation is unchanged: {reason}"
    finally:
        shutil.rmtree(new, ignore_errors=True)

    for name in COMMANDS:
        (links / name).unlink(missing_ok=True)
        (links / name).symlink_to(environment / "bin" / name)
    print(f"installed zkserver, kbroker and duolog in {links}")
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).expanduser().absolute()))
