"""Keeps the import paths of release 24301de, whose modules were all at the top of this package."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

_FOLDERS: Final = {
    "zk": "jute jute_codec jute_decoder jute_requests paths recent_reads txns "
    "zk_codec zk_decoder zk_forms zk_messages zk_runs",
    "quorum": "long_requests peer_decoder peer_handshake quorum_codec quorum_messages",
    "broker": "admin_messages broker_messages group_messages partitioning sasl_messages "
    "transaction_messages",
    "batches": "batch_rewriting compression markers old_message_sets record_decoding "
    "record_runs record_validation records varints",
}
MOVED: Final = {
    f"duolog_protocol.{name}": f"duolog_protocol.{folder}.{name}"
    for folder, names in _FOLDERS.items()
    for name in names.split()
}
"""Released name of a module -> its current name."""


class MovedModules:
    """An import hook that resolves a released name to the same object as the current name."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return a specification if the module has moved."""
        # The base class `importlib.abc.Loader` takes several milliseconds to import.
        return ModuleSpec(name, cast(Any, self)) if name in MOVED else None

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create a placeholder."""

    def exec_module(self, placeholder: ModuleType) -> None:
        """Replace the placeholder; an import returns the entry of `sys.modules`."""
        sys.modules[placeholder.__name__] = import_module(MOVED[placeholder.__name__])
