"""The parts of duolog's pytest plugin. They import no server code before a test uses a fixture."""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Final

PACKAGES: Final = {
    "duolog",
    "duolog_cluster",
    "duolog_console",
    "duolog_protocol",
    "duolog_registry",
    "duolog_runtime",
    "kbroker",
    "zkserver",
}


class _Unrewritten:
    """Finds duolog's modules before pytest does, which would compile them again in each run."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in PACKAGES:
            return None
        for finder in sys.meta_path:
            keeps_modules = type(finder).__module__ == "duolog_protocol.kept_modules"
            if keeps_modules and (spec := finder.find_spec(name, path, target)):
                return spec
        return PathFinder.find_spec(name, path)


def precede_pytest() -> None:
    """Put duolog's finder before the one that each run of pytest installs."""
    others = [each for each in sys.meta_path if not isinstance(each, _Unrewritten)]
    sys.meta_path[:] = [_Unrewritten(), *others]


precede_pytest()
