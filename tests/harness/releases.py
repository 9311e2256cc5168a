"""The files of the previous release. As a script, this prints a checkout with a `.venv`."""

import subprocess
import sys
from contextlib import redirect_stdout

from . import ROOT
from .downloads import prepared, run

PREVIOUS = "f61d22fd"


def unpack(folder):
    """Write the files of the previous release. This needs a clone with its history."""
    archive = subprocess.check_output(["git", "archive", PREVIOUS], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)


def _install(folder):
    unpack(folder)
    run([sys.executable, "-m", "venv", ".venv"], folder)
    run(["env", "DUOLOG_COMPILE=never", ".venv/bin/python", "-m", "pip", "install", "."], folder)


if __name__ == "__main__":
    with redirect_stdout(sys.stderr):
        checkout = prepared(f"release-{PREVIOUS}", [PREVIOUS], _install)
    print(checkout)
