"""`watch_data` and `watch_children`: the successive states of a znode.

Each request reads the state and sets a one-shot watch; when the watch is triggered, the state is
read again. The last state is always reported, but a state that is replaced quickly may be skipped.
The iteration continues after lost connections and expired sessions.

Source: kazoo's `DataWatch` and `ChildrenWatch`.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from copy import copy
from typing import Any, Self

from duolog_protocol.errors import ConnectionClosedError, Error, NoNodeError
from duolog_protocol.types import Stat

from ..zk.client import ZkClient
from .claims import Change, Pauses, asyncio_client

DataState = tuple[bytes | None, Stat | None]
"""(data, Stat); both are None while the znode does not exist."""


class _States[State]:
    """An iterator over a znode's states. Unlike a generator, it survives a cancelled `anext`."""

    def __init__(
        self,
        zk: ZkClient,
        read: Callable[[Change], Awaitable[State]],
        fingerprint: Callable[[State], object],
    ) -> None:
        self._zk = zk
        self._read = read
        self._fingerprint = fingerprint
        self._change = Change(zk)
        self._is_current = False
        """True if the state was read, and its watch set, after the last change."""
        self._last: object = self  # unequal to every key

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> State:
        """Return the next state that differs from the last one. Cancellation is safe."""
        pauses = Pauses(self._zk)
        while True:
            try:
                if self._is_current:
                    await self._change.wait()
                    self._is_current = False
                    pauses = Pauses(self._zk)
                state = await self._read(self._change)
            except ConnectionClosedError:
                raise StopAsyncIteration from None
            except Error as error:
                await pauses.after(error)
                continue
            self._is_current = True
            fingerprint = self._fingerprint(state)
            if fingerprint != self._last:
                self._last = fingerprint
                return state

    async def aclose(self) -> None:
        """Remove the watch from the client."""
        self._change.forget()

    def __del__(self) -> None:
        """Remove the watch of an iteration that was abandoned."""
        self._change.forget()


class Following[State]:
    """The successive states of a znode, as an async iterator or through a decorated function.

    The iteration yields the current state, then each one that differs from the previous one, until
    the client is closed. A cancelled `anext` loses nothing. After a lost connection or an expired
    session the state is read again.

    Used as a decorator, it calls a function or coroutine function with each state, until the
    function returns False or the client is closed. An exception of the function goes to the
    exception handler of the event loop, which logs it, and the calls continue.
    """

    def __init__(
        self,
        zk: ZkClient,
        path: str,
        read: Callable[[Change], Awaitable[State]],
        fields: Callable[[State], tuple[Any, ...]],
        fingerprint: Callable[[State], object],
    ) -> None:
        """`read` reads the znode's state (its data or its children) and sets a watch.

        `fields` turns a state into the arguments of the decorated function. A state is not reported
        if `fingerprint` returns the same value for it as for the previous one.
        """
        self._zk = asyncio_client(zk, path)
        self._path = path
        self._read = read
        self._fields = fields
        self._fingerprint = fingerprint

    def __aiter__(self) -> AsyncIterator[State]:
        """Start an iteration with the current state."""
        return self._states()

    def _states(self) -> _States[State]:
        return _States(self._zk, self._read, self._fingerprint)

    def __call__(self, func: Callable[..., Any]) -> Callable[..., Any]:
        """Call `func` with each state, in a task of the client. Returns `func`."""
        self._zk.spawn(f"follow {self._path}", self._call(func))
        return func

    async def _call(self, func: Callable[..., Any]) -> None:
        async with aclosing(self._states()) as states:
            async for state in states:
                try:
                    result = func(*self._fields(state))
                    if inspect.isawaitable(result):
                        result = await result
                except Exception as error:
                    text = f"the function that watches {self._path} has failed; the watch continues"
                    report = {"message": text, "exception": error}
                    asyncio.get_running_loop().call_exception_handler(report)
                    continue
                if result is False:
                    return


def watch_data(zk: ZkClient, path: str) -> Following[DataState]:
    """Follow the data of a znode: yields (data, Stat), or (None, None) while it does not exist.

        async for data, stat in watch_data(zk, "/shop"):
            ...

        @watch_data(zk, "/shop")
        async def changed(data, stat): ...

    See `Following`.
    """

    async def read(change: Change) -> DataState:
        while True:
            try:
                return await zk.get(path, change.watch(path))
            except NoNodeError:
                if await zk.exists(path, change.watch(path)) is None:
                    return None, None

    def fingerprint(state: DataState) -> object:
        stat = state[1]  # zxids can repeat after the servers have lost their data
        return None if stat is None else (stat.czxid, stat.mzxid, state[0])

    return Following(zk, path, read, lambda state: state, fingerprint)


def watch_children(zk: ZkClient, path: str) -> Following[list[str] | None]:
    """Follow the children of a znode: yields their sorted names, or None while it does not exist.

        async for names in watch_children(zk, "/workers"):
            ...

        @watch_children(zk, "/workers")
        def changed(names): ...

    See `Following`.
    """

    async def read(change: Change) -> list[str] | None:
        while True:
            try:
                return sorted(await zk.get_children(path, change.watch(path)))
            except NoNodeError:
                if await zk.exists(path, change.watch(path)) is None:
                    return None

    # The fingerprint is a copy, because the program may change the list that it gets.
    return Following(zk, path, read, lambda state: (state,), copy)
