"""The parts of duolog's pytest plugin. They import no server code before a test uses a fixture."""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Final

PACKAGES: Final = {
    *("duolog", "duolog_cluster", "duolog_console", "duolog_protocol", "duolog_registry"),
    *("duolog_runtime", "kbroker", "zkserver"),
}


class _Unrewritten:
    """Finds duolog's modules before pytest does, which would compile them again in each run."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, _target: object = None
    ) -> ModuleSpec | None:
        return PathFinder.find_spec(name, path) if name.partition(".")[0] in PACKAGES else None


def precede_pytest() -> None:
    """Put duolog's finders before the one that each run of pytest installs."""
    others = [each for each in sys.meta_path if not isinstance(each, _Unrewritten)]
    sys.meta_path[:] = [_Unrewritten(), *others]
    if "duolog_protocol" in sys.modules:  # otherwise its import makes this call
        from duolog_protocol.compiled import find_binaries_first

        find_binaries_first()


precede_pytest()
