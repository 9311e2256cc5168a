"""Reports whether the broker's per-record loops (`record_walk`) run compiled or interpreted.

The output of `--version` includes the result.
"""

from typing import Final

from ..compiled import is_compiled
from .record_walk import KeyTable, Selection, Walk

__all__ = ["FORM", "IS_COMPILED", "KeyTable", "Selection", "Walk"]

IS_COMPILED: Final = is_compiled()
FORM: Final = f"broker code: {'compiled' if IS_COMPILED else 'interpreted'}"
"""The text for `--version`."""
