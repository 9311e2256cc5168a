"""Lists the project's files without git, so that the tests also run in a downloaded archive."""

import os
import shutil
from functools import cache
from pathlib import Path

from pathspec import GitIgnoreSpec

from . import ROOT


@cache
def source_files(root=ROOT):
    """Return all files except those that `.gitignore` names, and those of virtual environments."""
    patterns = (root / ".gitignore").read_text().splitlines()
    ignored = GitIgnoreSpec.from_lines([*patterns, ".git"])

    files = []
    for folder, subfolders, names in os.walk(root):
        relative = Path(folder).relative_to(root)
        if "pyvenv.cfg" in names or ignored.match_file(f"{relative}/"):
            subfolders.clear()
            continue
        files += [Path(folder, name) for name in names if not ignored.match_file(relative / name)]
    return sorted(filter(Path.is_file, files))


def copy_sources(tree):
    """Copy the project's files into the folder `tree`."""
    for path in source_files():
        copy = tree / path.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy, follow_symlinks=False)
