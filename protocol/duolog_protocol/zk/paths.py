"""Validation of znode paths, and functions that split them.

Source: ZooKeeper `PathUtils.validatePath`. Java checks UTF-16 code units and refuses surrogates, so
every character above U+FFFF is invalid there and here.
"""

import re
from typing import Final

_ILLEGAL: Final = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff]")


def path_problem(path: str) -> str | None:
    """Explain what is wrong with an absolute znode path; None if it is valid."""
    if not path:
        return "path must not be empty"
    if path[0] != "/":
        return "path must start with /"
    if path == "/":
        return None
    if path[-1] == "/":
        return "path must not end with /"
    if "//" in path:
        return "path must not have an empty element"
    if "/." in path:
        for element in path.split("/"):
            if element in {".", ".."}:
                return f"path must not have the element {element!r}"
    found = _ILLEGAL.search(path)
    if found is not None:
        return f"path has the illegal character U+{ord(found.group()):04X} at {found.start()}"
    return None


def parent_of(path: str) -> str:
    """Return the parent of a valid path other than the root."""
    at = path.rfind("/")
    return path[:at] if at else "/"


def name_of(path: str) -> str:
    """Return the last element of a valid path other than the root."""
    return path[path.rfind("/") + 1 :]
