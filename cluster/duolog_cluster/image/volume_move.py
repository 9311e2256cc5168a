"""Moves a daemon's data to a volume, so that no crash or error leaves it without a whole copy.

1. Copy it to a hidden folder in the volume, and sync it.
2. Rename that folder, to mark it as complete.
3. Rename the original. This is the point of no return: until here, a start repeats the copy.
4. Rename the copy to its final name. From step 3 on, a start finishes the move.

This module deletes nothing but a copy whose original is still in use.
"""

import os
import shutil
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

from duolog_runtime.disk.files import Files

MOVED: Final = ".moved-"
"""Follows the name of an original whose data has moved."""
_CHUNK_BYTES: Final = 1 << 20


class Attributes:
    """Copies what `Files` doesn't know about. Each method raises OSError."""

    def copy_link(self, source: str, target: str) -> bool:
        """Copy a symbolic link; return false for anything else."""
        if not os.path.islink(source):
            return False
        os.symlink(os.readlink(source), target)
        return True

    def copy(self, source: str, target: str) -> None:
        """Copy the mode, which protects secrets, and the times, which retention reads."""
        shutil.copystat(source, target)


def has_data(files: Files, directory: str) -> bool:
    """Return whether a directory isn't empty. One that can't be read may have data."""
    try:
        return any(name != "lost+found" for name in files.list(directory))
    except OSError:
        return files.exists(directory)


def lock_files(files: Files, directory: str) -> list[str]:
    """Return the files that the daemons lock while they use this directory."""
    paths = (f"{directory}/{name}" for name in ("lock", ".lock", "metadata/lock"))
    return [*filter(files.exists, paths)]


class VolumeMove:
    """The move of one daemon's data to the folder with its name in one volume."""

    def __init__(self, files: Files, attributes: Attributes, daemon: str, volume: str) -> None:
        self._files = files
        self._attributes = attributes
        self._volume = volume
        self.target = f"{volume}/{daemon}"
        self._partial = f"{volume}/.copy-of-{daemon}.partial"
        self._complete = f"{volume}/.copy-of-{daemon}.complete"
        self.lock_path = f"{volume}/.copy-of-{daemon}.lock"
        """This file stays, and so shows that some server has moved here."""

    def run(self, source: str, time: str) -> str:
        """Do all steps. Returns the original's new path. Raises OSError, DirectoryLockedError."""
        files = self._files
        set_aside = f"{source}{MOVED}{time}"
        with ExitStack() as locks:
            # Another container may share either volume, and may have filled the target by now.
            for path in (*lock_files(files, source), self.lock_path):
                locks.enter_context(closing(files.lock(path)))
            if files.exists(self.target):
                files.rmdir(self.target)

            self._discard()
            with ExitStack() as undo:
                undo.callback(self._discard_quietly)
                self._copy(source, self._partial)
                files.rename(self._partial, self._complete)
                files.sync_dir(self._volume)
                files.rename(source, set_aside)
                undo.pop_all()

            files.sync_dir(os.path.dirname(source))
            files.rename(self._complete, self.target)
            files.sync_dir(self._volume)
        return set_aside

    def finish(self, sources: Sequence[str]) -> list[str]:
        """Do step 4 if it is due. Returns the copies without an original. Raises OSError."""
        files = self._files
        if any(has_data(files, source) for source in sources):
            return []

        if files.exists(self._complete) and not has_data(files, self.target):
            for source in sources:
                self._confirm_absence(source)
            files.rename(self._complete, self.target)

        # An earlier start may have ended between that rename and this sync.
        if files.exists(self.lock_path):
            files.sync_dir(self._volume)
        return [*filter(files.exists, (self._partial, self._complete))]

    def discard(self) -> None:
        """Remove the copy of an earlier attempt, which may be out of date. Raises OSError."""
        with closing(self._files.lock(self.lock_path)):
            self._discard()

    def _confirm_absence(self, source: str) -> None:
        """Make sure that no power failure brings back an original that step 3 has renamed."""
        files = self._files
        parent, name = os.path.split(source)
        siblings = files.list(parent) if files.exists(parent) else []
        if not any(sibling.startswith(name + MOVED) for sibling in siblings):
            return

        # If an earlier start's sync failed, the kernel may have dropped the rename, and another
        # sync would succeed without writing it. So the name is removed once more.
        if not files.exists(source):
            files.mkdir(source)
        files.rmdir(source)
        files.sync_dir(parent)

    def _discard(self) -> None:
        self._remove(self._partial)

        # A copy loses its mark first, so that half of it never counts as complete.
        if self._files.exists(self._complete):
            self._files.rename(self._complete, self._partial)
            self._files.sync_dir(self._volume)
            self._remove(self._partial)

    def _discard_quietly(self) -> None:
        with suppress(OSError):
            self._discard()

    def _remove(self, path: str) -> None:
        try:
            self._files.unlink(path)  # first, so that no link is followed
        except FileNotFoundError:
            return
        except IsADirectoryError:
            for name in self._files.list(path):
                self._remove(f"{path}/{name}")
            self._files.rmdir(path)

    def _copy(self, source: str, target: str) -> None:
        files = self._files
        if self._attributes.copy_link(source, target):
            return
        try:
            names = files.list(source)
        except NotADirectoryError:
            self._copy_file(source, target)
            return

        files.mkdir(target)
        self._attributes.copy(source, target)
        for name in names:
            self._copy(f"{source}/{name}", f"{target}/{name}")
        files.sync_dir(target)

    def _copy_file(self, source: str, target: str) -> None:
        with (
            closing(self._files.open(source)) as original,
            closing(self._files.open(target, exclusive=True)) as copy,
        ):
            self._attributes.copy(source, target)  # the mode, before a secret is written
            for position in range(0, original.size(), _CHUNK_BYTES):
                copy.pwrite(original.pread(_CHUNK_BYTES, position), position)
            self._attributes.copy(source, target)
            copy.sync()
