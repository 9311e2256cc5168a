"""Build hook that compiles the record walk with mypyc.

The variable DUOLOG_COMPILE selects `auto` (compile if that works; the default), `always` or
`never`. A wheel contains the binary. For an editable installation, and if this file runs as a
script, the binary is written to this folder. `duolog_protocol.batches.walk_form` loads it.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zlib
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE = Path(__file__).resolve().parent
SOURCE = HERE / "duolog_protocol" / "batches" / "record_walk.py"
PREFIX = "_duolog_walk_"
SETUP = """
from mypyc.build import mypycify
from setuptools import setup

(extension,) = mypycify(["--config-file=", "{name}.py"], debug_level="0")
# Functions that the binary exports cannot be inlined.
extension.extra_compile_args += ["-fvisibility=hidden", "-Wno-error"]
setup(name="walk", ext_modules=[extension], script_args=["build_ext", "--inplace"])
"""


def compile_walk(directory: Path) -> Path | None:
    """Provide the binary of the current source in `directory`; None if it is not compiled."""
    mode = os.environ.get("DUOLOG_COMPILE") or "auto"
    if mode not in {"auto", "always", "never"}:
        raise SystemExit(f"DUOLOG_COMPILE is {mode!r}: use auto, always or never")
    source = SOURCE.read_bytes()
    name = f"{PREFIX}{zlib.crc32(source):08x}"
    binary = directory / f"{name}{sysconfig.get_config_var('EXT_SUFFIX')}"
    for old in directory.glob(f"{PREFIX}*"):
        if mode == "never" or not old.name.startswith(name):
            old.unlink()
    if mode == "never":
        return None
    if binary.exists():
        return binary
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, f"{name}.py").write_bytes(source)
        command = [sys.executable, "-c", f"{SETUP.format(name=name)}\n__import__({name!r})"]
        done = subprocess.run(command, cwd=scratch, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return Path(shutil.move(Path(scratch, binary.name), binary))
    output = (done.stdout + done.stderr).strip()
    if mode == "always":
        raise SystemExit(f"{output}\nDUOLOG_COMPILE is always, but the record walk did not compile")
    print(
        "duolog: the record walk stays interpreted, which is slower. Compiling it needs a C "
        "compiler and Python's headers:",
        output.rpartition("\n")[2],
        file=sys.stderr,
    )
    return None


class CompileHook(BuildHookInterface):
    """Adds the binary to a wheel, which then fits only this platform."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._scratch = tempfile.TemporaryDirectory()
        if version == "editable":
            compile_walk(HERE)
        elif binary := compile_walk(Path(self._scratch.name)):
            build_data["force_include"][str(binary)] = binary.name
            build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()


if __name__ == "__main__":
    compile_walk(HERE)
