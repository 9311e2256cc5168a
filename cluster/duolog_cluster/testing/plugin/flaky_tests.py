"""Lets pytest-rerunfailures repeat a test that has failed under chaos without meeting a fault.

A failure with faults never gets there: a second attempt that passes would hide it.
"""

import sys
from typing import Any

import pytest


def rerun_if_flaky(
    item: pytest.Item, nextitem: pytest.Item | None, reports: list[pytest.TestReport]
) -> bool:
    """Pass `reports` on as the first attempt. Return whether that plugin has logged them."""
    plugin: Any = sys.modules.get("pytest_rerunfailures")
    usual = getattr(plugin, "runtestprotocol", None)
    if usual is None or not item.config.pluginmanager.is_registered(plugin):
        return False
    # Only one plugin can run a test, and this one has no hook for an attempt.
    first = [reports]
    plugin.runtestprotocol = lambda *given, **named: (
        first.pop() if first else usual(*given, **named)
    )
    try:
        return bool(plugin.pytest_runtest_protocol(item, nextitem))
    finally:
        plugin.runtestprotocol = usual
