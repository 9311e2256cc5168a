"""Runs one asynchronous test with the asyncio clients and with the blocking ones."""

import asyncio
from functools import partial

import pytest

import duolog


class _InThread:
    """Gives a blocking client the interface of its asyncio form."""

    def __init__(self, kind, *arguments, **settings):
        self._client = getattr(duolog, f"Blocking{kind.__name__}")(*arguments, **settings)

    async def __aenter__(self):
        await asyncio.to_thread(self._client.__enter__)
        return self

    async def __aexit__(self, *exception):
        await asyncio.to_thread(self._client.__exit__, *exception)

    def __getattr__(self, name):
        return partial(asyncio.to_thread, getattr(self._client, name))


both_forms = pytest.mark.parametrize(
    "form", [lambda kind: kind, lambda kind: partial(_InThread, kind)], ids=["awaited", "blocking"]
)
"""`form(Admin)` is `Admin`, or a `BlockingAdmin` whose methods can be awaited."""
