"""Install duolog compiled on another Python, and run the quick tests there.

    python -m tests.deploy.check_python PYTHON [ARGUMENT_OF_PYTEST ...]

The check works in a copy of the sources, so this checkout keeps its `.venv` and its binaries.
"""

import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from duolog_protocol.compiled import PREFIX
from tests.harness.source_tree import copy_sources


def _require_compiled(command):
    printed = subprocess.check_output([command, "--version"], text=True).strip()
    print(f"{command}: {printed}", flush=True)
    if "code: compiled" not in printed:
        sys.exit(f"{command} runs interpreted: install Python's headers, and unset DUOLOG_COMPILE")


def _run_in(folder, python, words):
    tree, prefix = folder / "duolog", folder / "installed"
    copy_sources(tree)

    # A shim of pyenv would obey `.python-version`, so make gets the interpreter's own path.
    code = "import sys; print(sys.executable)"
    executable = subprocess.check_output([python, "-c", code], text=True).strip()
    make = ["make", "--no-print-directory", f"--directory={tree}", f"PYTHON={executable}"]

    subprocess.run([*make, "install", f"PREFIX={prefix}"], check=True)
    _require_compiled(prefix / "bin/duolog")

    # The tests import the packages from the tree, so it gets the binaries of the installation.
    subprocess.run([*make, ".venv/ready"], check=True)
    (binaries,) = prefix.glob(f"share/duolog/lib/*/site-packages/{PREFIX}*")
    shutil.copytree(binaries, tree / "protocol" / binaries.name)
    _require_compiled(tree / ".venv/bin/duolog")

    return subprocess.call([*make, "test", f"ARGS={shlex.join(words)}"])


def main(python, *words):
    with tempfile.TemporaryDirectory(prefix="python-") as folder:
        return _run_in(Path(folder), python, words)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
