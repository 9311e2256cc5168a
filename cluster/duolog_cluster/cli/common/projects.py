"""Finds the project that a background cluster belongs to: a git work tree, or else a directory.

The state directory remembers in which folders `duolog up --detach` has run, even unsuccessfully,
because the `duolog down` that follows must not stop the cluster of a neighbour.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from duolog_runtime.system.background import working_directory_of

_FILE: Final = "projects"
"""Contains their paths, each followed by a null byte."""
_DATA_FILE: Final = "data-directories.json"
"""Maps such a folder to the last directory that it has given to --data."""


def work_tree_of(directory: str) -> str | None:
    """Return the git work tree that encloses a directory."""
    for folder in (Path(directory), *Path(directory).parents):
        if os.path.exists(folder / ".git"):
            return str(folder)
    return None


def project_of(directory: str) -> str:
    """Return the project of a cluster that is started in a directory."""
    return work_tree_of(directory) or directory


def last_directory_of(pid: int) -> str:
    """Return the working directory of a process, even a deleted one. Raises OSError off Linux."""
    return working_directory_of(pid).removesuffix(" (deleted)")


def folder_id(path: str) -> str:
    """Return a word that stays the same when a folder is renamed; empty if there is no folder."""
    with suppress(OSError):
        status = os.stat(path)
        return f"{status.st_dev}-{status.st_ino}"
    return ""


def current_directory_of(pid: int, directory_id: str) -> str | None:
    """Return today's path of the folder in which a running cluster was started, if it is found.

    Linux knows the path. Elsewhere, the folder is found if this command runs inside it.
    """
    candidates = []
    with suppress(OSError):
        candidates.append(last_directory_of(pid))
    with suppress(OSError):
        candidates += map(str, (Path.cwd(), *Path.cwd().parents))
    return next((path for path in candidates if folder_id(path) == directory_id), None)


def known_folders(state: str) -> list[str]:
    """Return the folders that have run `duolog up --detach`."""
    with suppress(FileNotFoundError):
        return os.fsdecode(Path(state, _FILE).read_bytes()).split("\0")[:-1]
    return []


def remember_folder(state: str, folder: str) -> None:
    """Add a folder, and forget those that have been deleted. Call this in `listed_clusters`."""
    known = known_folders(state)
    if folder not in known:
        _store(state, [*filter(os.path.isdir, known), folder])


def forget_folder(state: str, folder: str) -> None:
    """Remove a folder. Call this in `listed_clusters`."""
    _store(state, [path for path in known_folders(state) if path != folder])


def last_data_directory(state: str, folder: str) -> str:
    """Return the last --data of a folder; empty if it had none, or that no longer exists."""
    return _data_directories(state).get(folder, "")


def remember_data_directory(state: str, folder: str, data: str) -> None:
    """Store the --data of a folder. Call this in `listed_clusters`."""
    text = json.dumps(_data_directories(state) | {folder: data})
    _replace(Path(state, _DATA_FILE), text.encode())


def _data_directories(state: str) -> dict[str, str]:
    with suppress(FileNotFoundError, ValueError):  # a power failure can leave the file empty
        stored = json.loads(Path(state, _DATA_FILE).read_bytes())
        return {x: data for x, data in stored.items() if os.path.isdir(x) and os.path.isdir(data)}
    return {}


def _store(state: str, folders: list[str]) -> None:
    _replace(Path(state, _FILE), os.fsencode("".join(f"{path}\0" for path in folders)))


def _replace(path: Path, content: bytes) -> None:
    new = path.with_suffix(".new")
    new.write_bytes(content)
    new.replace(path)
