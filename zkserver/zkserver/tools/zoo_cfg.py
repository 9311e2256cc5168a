"""Reads the directories of Apache ZooKeeper's data from its configuration file, `zoo.cfg`.

Accepts the file as Java does, and as editors save it: with a byte-order mark, in UTF-16, with any
line ends. Source: `QuorumPeerConfig.parse`, `java.util.Properties`.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from duolog_protocol.errors import DataDirectoryError
from duolog_runtime.text_files import encoding_of

MAX_CONFIG_BYTES: Final = 1024 * 1024
_COMMENT: Final = re.compile(r"^[ \t\f]*[#!].*", re.MULTILINE)
_CONTINUED: Final = re.compile(r"(?<!\\)((?:\\\\)*)\\\n[ \t\f]*")
_SETTING: Final = re.compile(r"((?:\\.|[^\\=:\s])+)[ \t\f]*[=: \t\f]?[ \t\f]*(.*)")
_ESCAPE: Final = re.compile(r"\\(u[0-9A-Fa-f]{4}|.)")
_ESCAPED: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class DataFolders(NamedTuple):
    """The directories that a `zoo.cfg` names."""

    data: str
    logs: str
    """The same as `data` if the file does not set `dataLogDir`."""


def parse_zoo_cfg(raw: bytes, path: str) -> DataFolders:
    """Return the directories in the content of a `zoo.cfg`. Raises DataDirectoryError."""
    settings = {}
    text = re.sub(r"\r\n?", "\n", _decoded(raw, path))
    text = _COMMENT.sub("", text)  # a backslash does not continue a comment
    for line in _CONTINUED.sub(r"\1", text).split("\n"):
        found = _SETTING.fullmatch(line.strip())
        if found is not None:
            settings[_unescaped(found[1]).lower()] = _unescaped(found[2]).strip()
    data = settings.get("datadir", "")
    if not data:
        raise DataDirectoryError(f"{path} does not set dataDir: name the directory itself")
    return DataFolders(data, settings.get("datalogdir") or data)


def _decoded(raw: bytes, path: str) -> str:
    encoding = encoding_of(raw)
    if b"\0" in raw and encoding != "utf-16":
        raise DataDirectoryError(f"{path} is not a text file in UTF-8: save it as UTF-8")
    try:
        return raw.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding != "utf-16":
            return raw.decode("latin-1")  # as Java reads the file
        raise DataDirectoryError(f"{path} is not valid {encoding}: {error.reason}") from error


def _unescaped(text: str) -> str:
    def replace(found: re.Match[str]) -> str:
        what = found[1]
        return chr(int(what[1:], 16)) if len(what) > 1 else _ESCAPED.get(what, what)

    return _ESCAPE.sub(replace, text)
