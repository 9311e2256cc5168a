"""The only module of zkserver that deletes, shortens or replaces a file.

Every call states the reason why the data is no longer needed. A leader can make this server
truncate its log, or replace the log with a snapshot. The records that leave the log in this way are
never deleted. The reason is that if several servers have lost their disks, the leader can lack
acknowledged writes, and this server may have their last copy. Those records are moved to folders
`set-aside.<zxid>.<n>` of the data directory, and stay until the operator deletes them. The callers
sync the data directory after a removal.
"""

import itertools
import re
from enum import Enum
from typing import Final

from duolog_runtime.disk.files import File, Files

TEMPORARY: Final = ".tmp"
FOREIGN: Final = "foreign"
"""Name of the file that marks a set-aside folder with a whole log that conflicted with the
leader's."""
_SET_ASIDE: Final = re.compile(r"set-aside\.[0-9a-f]{16}\.[0-9]+")


class Reason(Enum):
    """The reasons for which data may be deleted."""

    RETENTION = "the configured number of newer snapshots exists, and has all these records"
    UNACKNOWLEDGED = "the bytes are a failed or torn write, or reserved space"
    UNFINISHED = "the file never got its final name, or has no record"
    COPIED = "a durable file has the same records"
    OBSOLETE = "the file has no records, and describes a history that has left the directory"
    USED = "the file is an order of the operator, which has been carried out"
    OPERATOR = "the operator has deleted a set-aside folder"


def delete(files: Files, path: str, reason: Reason) -> None:
    """Delete a file. Raises OSError."""
    assert reason is not Reason.UNACKNOWLEDGED, "only the end of a file is unacknowledged"
    files.unlink(path)


def shorten(file: File, size_bytes: int, reason: Reason) -> None:
    """Cut off the end of a log file. Raises OSError."""
    assert reason in (Reason.UNACKNOWLEDGED, Reason.COPIED), reason
    file.truncate(size_bytes)


def open_temporary(files: Files, path: str) -> File:
    """Open an empty temporary file, which `publish` later renames to `path`. Raises OSError."""
    file = files.open(path + TEMPORARY, create=True)
    try:
        file.truncate(0)
    except OSError:
        file.close()
        raise
    return file


def publish(files: Files, path: str, *, source: str = "") -> None:
    """Rename `source`, by default the temporary file of `path`, to `path`. Raises OSError.

    An existing file at `path` is overwritten. The caller must first have copied its records, either
    into `source` or into a `set-aside.*` folder.
    """
    files.rename(source or path + TEMPORARY, path)


def folder_for(files: Files, directory: str, zxid: int, name: str) -> str:
    """Return the path of a folder `set-aside.<zxid>.<n>` that can take a file called `name`.

    The folder is created durably if necessary. `zxid` is the position at which the leader's history
    replaces that of this server. Raises OSError.
    """
    folders = (f"{directory}/set-aside.{zxid:016x}.{n}" for n in itertools.count(1))
    usable = (folder for folder in folders if not files.exists(f"{folder}/{FOREIGN}"))
    folder = next(folder for folder in usable if not files.exists(f"{folder}/{name}"))
    files.mkdir(folder)
    files.sync_dir(directory)
    return folder


def set_aside(files: Files, directory: str, name: str, zxid: int) -> None:
    """Move a file to a folder `set-aside.<zxid>.<n>` instead of deleting it. Raises OSError."""
    move(files, directory, name, folder_for(files, directory, zxid, name))


def move(files: Files, directory: str, name: str, folder: str) -> None:
    """Move a file into `folder`, the path of a directory that is already durable. Raises
    OSError."""
    files.rename(f"{directory}/{name}", f"{folder}/{name}")
    files.sync_dir(folder)


def rename_folder(files: Files, directory: str, name: str, new_name: str) -> None:
    """Give a folder a name that is not in use; durable on return. Raises OSError."""
    files.rename(f"{directory}/{name}", f"{directory}/{new_name}")
    files.sync_dir(directory)


def delete_empty_folder(files: Files, directory: str, name: str) -> None:
    """Delete a folder without files; durable on return. Raises OSError."""
    files.rmdir(f"{directory}/{name}")
    files.sync_dir(directory)


def set_aside_folders(files: Files, directory: str) -> list[str]:
    """Return the names of the `set-aside.*` folders. Raises OSError.

    They keep the records and snapshots that a leader has made this server discard.
    """
    return [name for name in files.list(directory) if _SET_ASIDE.fullmatch(name)]


def foreign_folders(files: Files, directory: str) -> list[str]:
    """Return the set-aside folders whose whole log conflicted with a leader's. Raises OSError."""
    names = set_aside_folders(files, directory)
    return [name for name in names if files.exists(f"{directory}/{name}/{FOREIGN}")]


def delete_set_aside(files: Files, directory: str, folder: str) -> None:
    """Delete a `set-aside.*` folder and the discarded records that it keeps.

    Durable on return. Raises OSError.
    """
    assert _SET_ASIDE.fullmatch(folder), folder
    for name in files.list(f"{directory}/{folder}"):
        delete(files, f"{directory}/{folder}/{name}", Reason.OPERATOR)
    delete_empty_folder(files, directory, folder)
