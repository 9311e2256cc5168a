from importlib import import_module

import pytest

from duolog_protocol.moved import MOVED


def test_a_released_path_imports_the_same_module():
    assert len(MOVED) >= 116
    for released, current in MOVED.items():
        assert import_module(released) is import_module(current)
        assert import_module(released).__spec__.name == current


def test_an_unknown_module_stays_unknown():
    with pytest.raises(ModuleNotFoundError):
        import_module("duolog_protocol.recordz")
