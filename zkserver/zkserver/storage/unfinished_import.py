"""Keeps a failed `zkserver import` from leaving a directory that starts as an empty server.

The point of no return of an import is the new file `identity`. Until that exists, one of two names
shows that the directory is not simply new:

- The empty file `MARKER` exists while the import writes its files. A server refuses to start, and
  another import deletes those files.
- The folder `MOVED_FILES` holds the old files of a standalone server that is imported into its own
  directory. The old `identity` is moved in last and moved out first, so its location shows whether
  the files outside the folder are the old or the new ones. `settle_import` moves the old files
  back, at the latest at the next start.

The callers hold the directory's lock. All functions raise OSError.
"""

import itertools
import re
from typing import Final

from duolog_protocol.errors import DataDirectoryError
from duolog_runtime.disk.files import Files

from .epoch_files import IDENTITY
from .removal import TEMPORARY, Reason, delete, delete_empty_folder, move, rename_folder
from .snapshot import snapshot_name

MARKER: Final = snapshot_name(0) + TEMPORARY
"""Name of the empty file that marks an import in progress. It looks like an incomplete snapshot, so
that earlier releases also refuse to start in the directory."""
BEFORE_IMPORT: Final = "before-import."
"""Prefix of a subdirectory with the files that an import has replaced."""
MOVED_FILES: Final = BEFORE_IMPORT + "unfinished"
_SERVER_FILE: Final = re.compile(
    r"(identity|(accepted|current)_epoch|epoch_ids|committed|(log|snapshot)\.[0-9a-f]{16})(\.tmp)?"
)


def is_server_file(name: str) -> bool:
    """Return whether a file is part of a server's state."""
    return _SERVER_FILE.fullmatch(name) is not None


def is_marked(files: Files, directory: str) -> bool:
    """Return whether an import into this directory has started but not finished."""
    return files.exists(f"{directory}/{MARKER}") and not files.exists(f"{directory}/{IDENTITY}")


def unfinished_import_error(directory: str) -> DataDirectoryError:
    """Return the error for a directory that an interrupted import has left."""
    return DataDirectoryError(
        f"{directory} contains an unfinished import: run the same `zkserver import` command again"
    )


def mark(files: Files, directory: str) -> None:
    """Durably mark an import as in progress, and delete the files of an earlier attempt."""
    files.open(f"{directory}/{MARKER}", create=True).close()
    _delete_new_files(files, directory)


def unmark(files: Files, directory: str) -> None:
    """Delete the file that marks an import in progress, once the import has written `identity`."""
    delete(files, f"{directory}/{MARKER}", Reason.UNFINISHED)


def move_old_files(files: Files, directory: str) -> None:
    """Durably move a server's files to the folder `MOVED_FILES`, to make room for an import."""
    folder = f"{directory}/{MOVED_FILES}"
    files.mkdir(folder)
    files.sync_dir(directory)
    names = filter(is_server_file, files.list(directory))
    _move_all(files, directory, sorted(names, key=lambda name: name == IDENTITY), folder)


def settle_import(files: Files, directory: str) -> str | None:
    """Complete or roll back an import of a standalone server into its own data directory.

    If the import has written the new file `identity`, it is complete, and this returns the path of
    the folder that keeps the old files. Otherwise the old files are moved back.
    """
    folder = f"{directory}/{MOVED_FILES}"
    if not files.exists(folder):
        return None

    files.sync_dir(directory)  # the decision must not rest on a name that a crash can take away
    if files.exists(f"{folder}/{IDENTITY}"):
        if files.exists(f"{directory}/{IDENTITY}"):
            return _keep_old_files(files, directory)
        _delete_new_files(files, directory)

    names = sorted(files.list(folder), key=lambda name: name != IDENTITY)
    _move_all(files, folder, names, directory)
    delete_empty_folder(files, directory, MOVED_FILES)
    return None


def _keep_old_files(files: Files, directory: str) -> str:
    names = (f"{BEFORE_IMPORT}{number}" for number in itertools.count(1))
    name = next(name for name in names if not files.exists(f"{directory}/{name}"))
    rename_folder(files, directory, MOVED_FILES, name)
    return f"{directory}/{name}"


def _delete_new_files(files: Files, directory: str) -> None:
    for name in filter(is_server_file, files.list(directory)):
        if name != MARKER:
            delete(files, f"{directory}/{name}", Reason.UNFINISHED)
    files.sync_dir(directory)


def _move_all(files: Files, source: str, names: list[str], target: str) -> None:
    for name in names:
        move(files, source, name, target)
        files.sync_dir(source)
