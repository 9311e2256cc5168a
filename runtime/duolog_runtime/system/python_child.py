"""The command with which duolog starts one of its modules in a child process.

The child searches the standard library first, and then the `sys.path` of its parent, which tools
such as pex build at run time. It adds no working directory. This module uses no function that a
test is likely to mock.
"""

import os
import sys
from collections.abc import Mapping
from typing import Final, NamedTuple

from duolog_protocol.errors import Error

_PATH_VARIABLE: Final = "DUOLOG_CHILD_PATH"
"""PYTHONPATH would also reach the programs that the child starts."""
_PROGRAM: Final = (
    f"import os, sys; sys.path[:0] = os.environ.pop('{_PATH_VARIABLE}').splitlines(); "
    "import runpy; del sys.argv[:2]; runpy.run_module(sys.argv[0], None, '__main__', True)"
)
_LIBRARY_FOLDER: Final[str | None] = getattr(sys, "_stdlib_dir", None)
_LIBRARY_ENDINGS: Final = ("lib-dynload", "DLLs", f"python3{sys.version_info.minor}.zip")
"""The other entries of `sys.path` that belong to the standard library."""
_REASON_BYTES: Final = 2000


class ChildStartError(Error):
    """A child process of duolog could not start."""


class PythonCommand(NamedTuple):
    """The arguments of a process, and its whole environment."""

    words: list[str]
    env: dict[str, str]


def interpreter() -> str:
    """Return the path of Python. Raises ChildStartError in a program that has none."""
    if getattr(sys, "frozen", False) or not sys.executable:  # it would start itself again
        raise ChildStartError(
            f"the bundled program {sys.executable!r} has no Python interpreter to start a child "
            "process with: use a regular duolog installation"
        )
    return sys.executable


def python_command(
    module: str, *arguments: str, env: Mapping[str, str] | None = None
) -> PythonCommand:
    """Return the command that runs a module as `python -m` does. Raises ChildStartError."""
    words = [interpreter(), "-P"]
    if sys.flags.ignore_environment:
        words.append("-E")
    if sys.flags.no_user_site:
        words.append("-s")
    words += ["-c", _PROGRAM, "-m", module, *arguments]  # the `-m` is for readers of `ps`
    variables = dict(os.environ if env is None else env)
    variables[_PATH_VARIABLE] = "\n".join(_search_path())
    return PythonCommand(words, variables)


def _search_path() -> list[str]:
    entries = [each or "." for each in sys.path if isinstance(each, str)]
    library = [each for each in entries if each.endswith(_LIBRARY_ENDINGS)]
    if _LIBRARY_FOLDER:
        library.insert(0, _LIBRARY_FOLDER)
    return list(dict.fromkeys(library + entries))


def ended_at_start(module: str, status: int | None, stderr: bytes) -> ChildStartError:
    """Return the error for a child that has ended before it was ready."""
    reason = stderr[-_REASON_BYTES:].decode(errors="replace").strip() or "(nothing on stderr)"
    return ChildStartError(f"{module} exited during startup with status {status}: {reason}")


def not_executed(module: str, error: OSError) -> ChildStartError:
    """Return the error for a child that the operating system has refused to start."""
    return ChildStartError(f"cannot run {module} with {sys.executable}: {error.strerror}")
