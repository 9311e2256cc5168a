"""Renames the directory of a log, also on a file system that cannot do that in one step."""

import errno

from duolog_runtime.disk.files import Files

from .file_names import PARTITION_METADATA_FILE


def rename_directory(files: Files, source: str, target: str) -> None:
    """Rename a directory without open files. The caller syncs the parent. Raises OSError.

    overlayfs refuses to rename a directory that is part of a container's image, so its files move
    one by one there. A crash can then leave some of them in each directory, but loses none.
    """
    try:
        files.rename(source, target)
        return
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise

    # The topic id moves last, so that a restart still knows to which topic the rest belongs.
    names = sorted(files.list(source), key=lambda name: name == PARTITION_METADATA_FILE)
    files.mkdir(target)
    for name in names:
        rename_directory(files, f"{source}/{name}", f"{target}/{name}")  # an operator's folder too
    files.sync_dir(target)
    files.rmdir(source)
