"""`zkserver set-aside list|delete`: manage the records that the server has kept as a precaution.

When a leader truncates or replaces a server's log, the server moves those records to a folder
`set-aside.*` instead of deleting them.
"""

from collections.abc import Iterator, Sequence

from duolog_protocol.errors import DataDirectoryError, StorageError
from duolog_protocol.remedies import Command
from duolog_runtime.disk.files import Files

from ..storage.recovery import LOCK
from ..storage.removal import FOREIGN, delete_set_aside, set_aside_folders
from ..storage.snapshot import snapshot_files, snapshot_name
from ..storage.txnlog import log_files, log_name
from .inspection import LogScan


def listing(files: Files, directory: str) -> Iterator[str]:
    """Yield a line for each set-aside folder, and one for each of its files. Raises OSError."""
    for name in set_aside_folders(files, directory):
        yield name
        folder = f"{directory}/{name}"
        if files.exists(f"{folder}/{FOREIGN}"):
            yield "  a foreign history: acknowledged writes may exist only here"
            export = Command(("zkserver", "export", folder, "--json", "--salvage"))
            yield f"  to get them, run {export}"
        for zxid in snapshot_files(files, folder):
            yield f"  {snapshot_name(zxid):<26} the state at zxid {zxid:#x}"
        for zxid in log_files(files, folder):
            yield f"  {log_name(zxid):<26} {_content(files, f'{folder}/{log_name(zxid)}')}"


def _content(files: Files, path: str) -> str:
    try:
        scan = LogScan(files, path, None)
        count = sum(len(group.records(path)) for group in scan.groups())
    except StorageError as error:
        return f"damaged: {error}"
    return f"after zxid {scan.base:#x} up to {scan.last_zxid:#x}: {count} transactions"


def delete_folders(files: Files, directory: str, names: Sequence[str]) -> Iterator[str]:
    """Delete set-aside folders, and yield each name when it is done.

    Raises DataDirectoryError, before any deletion, for a wrong name or a running server; OSError.
    """
    known = set_aside_folders(files, directory)
    for name in names:
        if name not in known:
            command = Command(("zkserver", "set-aside", "list", directory))
            text = f"{directory} has no set-aside directory named {name!r}: see {command}"
            raise DataDirectoryError(text)
    lock = files.lock(f"{directory}/{LOCK}")
    try:
        for name in dict.fromkeys(names):
            delete_set_aside(files, directory, name)
            yield name
    finally:
        lock.close()
