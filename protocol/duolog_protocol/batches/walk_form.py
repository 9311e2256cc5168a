"""Selects the compiled form of `record_walk` if it exists, and its source otherwise.

The name of the compiled module contains the checksum of its source (`protocol/hatch_build.py`).
After a change of the source, the old binary is therefore not found.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from . import record_walk

__all__ = ["FORM", "IS_COMPILED", "KeyTable", "Selection", "ShortCheck", "Walk"]


def _load(source: Any) -> Any:
    try:
        checksum = crc32(source.__spec__.loader.get_data(source.__file__))
        return import_module(f"_duolog_walk_{checksum:08x}")
    except (ImportError, OSError):
        return source


_module: Final = _load(record_walk)
IS_COMPILED: Final = _module is not record_walk
FORM: Final = f"record walk: {'compiled' if IS_COMPILED else 'interpreted'}"
"""The text for `--version`."""

if TYPE_CHECKING:
    from .record_walk import KeyTable, Selection, ShortCheck, Walk
else:
    KeyTable, Selection, Walk = _module.KeyTable, _module.Selection, _module.Walk
    ShortCheck = _module.ShortCheck
