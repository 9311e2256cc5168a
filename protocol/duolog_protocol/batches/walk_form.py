"""Reports whether this process uses the compiled form of `record_walk`."""

from __future__ import annotations

from typing import Final

from ..compiled import is_compiled
from .record_walk import KeyTable, Selection, Walk

__all__ = ["FORM", "IS_COMPILED", "KeyTable", "Selection", "Walk"]

IS_COMPILED: Final = is_compiled()
FORM: Final = f"broker code: {'compiled' if IS_COMPILED else 'interpreted'}"
"""The text for `--version`."""
