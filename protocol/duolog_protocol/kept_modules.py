"""Puts modules back that a program has removed from `sys.modules` while binaries refer to them.

`patch.dict(sys.modules)`, pytester and coverage remove the modules that a block has imported. A
binary loads only once, and keeps the classes of its first import. The program may still use
objects of that import too. The next import therefore gets the same modules again. If these no
longer fit the program, duolog is imported anew, from its sources.
"""

import sys
import typing
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

from . import compiled

_PACKAGES: Final = (*compiled.PACKAGES, "duolog_runtime")
"""The packages that compiled modules import."""
_SHARED: Final = ("asyncio", "dataclasses", "duolog_protocol")
"""The objects of these modules do not work with those of a second import. asyncio imports ssl."""


class KeptModules:
    """An import hook that finds the removed modules through the attributes of their packages."""

    def __init__(self) -> None:
        self._first: dict[str, ModuleType] = {}
        """The modules of `_PACKAGES` and `_SHARED` that the binaries know."""
        self._latest = __name__
        """The module that was requested last. A restored `sys.modules` lacks at least this one."""

    def find_spec(self, name: str, _path: object, target: object = None) -> ModuleSpec | None:
        """Return a specification if the module was removed, and put the other ones back."""
        package = name.partition(".")[0]
        is_reload = target is not None
        if name == "typing" and not is_reload:
            return self._spec_of(typing)  # a second one would not recognize the first's `Annotated`
        if package not in _PACKAGES or is_reload:
            return None
        if not compiled.holds_binaries():
            return None
        for each in (*_PACKAGES, *_SHARED):
            if module := sys.modules.get(each):
                self._first.setdefault(each, module)
        previous, self._latest = self._latest, name
        if previous in sys.modules:
            return None
        if compiled.has_imported_binaries() or self._still_fit():
            return self._put_back(name)
        compiled.abandon_binaries()
        self._detach_removed()
        return None

    def _detach_removed(self) -> None:
        """Keep `from . import name` from finding a removed module in a package that remains."""
        for package in sys.modules.keys() & _PACKAGES:
            for module in list(_with_submodules(sys.modules[package])):
                parent, _, name = module.__name__.rpartition(".")
                if parent in sys.modules and module.__name__ not in sys.modules:
                    vars(sys.modules[parent]).pop(name, None)

    def _still_fit(self) -> bool:
        """Return whether the program still has its asyncio, and has no second shared module."""
        if "asyncio" in self._first and "asyncio" not in sys.modules:
            return False
        loaded = [each for each in _SHARED if each in sys.modules]
        return all(sys.modules[each] is self._first.get(each) for each in loaded)

    def _put_back(self, name: str) -> ModuleSpec | None:
        spec = None
        for root in list(self._first.values()):
            for module in _with_submodules(root):
                if module.__name__ != name:
                    sys.modules.setdefault(module.__name__, module)
                    continue
                spec = self._spec_of(module)
        return spec

    def _spec_of(self, module: ModuleType) -> ModuleSpec:
        spec = ModuleSpec(module.__name__, cast(Any, self), loader_state=module)
        spec.origin = module.__file__
        spec.submodule_search_locations = vars(module).get("__path__")
        return spec

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create a placeholder."""

    def exec_module(self, placeholder: ModuleType) -> None:
        """Replace the placeholder; an import returns the entry of `sys.modules`."""
        assert placeholder.__spec__ is not None
        sys.modules[placeholder.__name__] = placeholder.__spec__.loader_state


def _with_submodules(module: ModuleType) -> Iterator[ModuleType]:
    yield module
    if "__path__" not in vars(module):
        return
    for name, value in list(vars(module).items()):
        if type(value) is ModuleType and value.__name__ == f"{module.__name__}.{name}":
            yield from _with_submodules(value)


KEPT_MODULES: Final = KeptModules()
