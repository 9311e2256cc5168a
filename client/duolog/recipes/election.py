"""`Election`: leader election with a lock whose holder is the leader.

Source: the leader election recipe in ZooKeeper's documentation; kazoo's `Election`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from duolog_protocol.errors import NoNodeError, SessionExpiredError, TransportError

from ..zk.client import ZkClient
from .lock import Lock

_TERM_ENDED = (TransportError, SessionExpiredError, NoNodeError)
"""Errors of a leader's calls when its connection, its session or its znode is lost."""


class Election:
    """Elects one of several clients as the leader.

        election = Election(zk, "/service/leader", "host-1")
        async with election as term:          # waits until elected; see term.token, term.lost
            ...
        result = await election.run(lead)     # or: awaits lead(), again after each lost term

    `path` is the parent of the contenders' znodes; `identifier` is the name of this contender in
    `contenders()`.

    While the session is SUSPENDED another leader may be elected. `term.lost` is then set, and `run`
    cancels the function. `term.token` increases with each leader: use it as an epoch to reject late
    requests of a former leader.
    """

    def __init__(self, zk: ZkClient, path: str, identifier: str = "") -> None:
        self.lock = Lock(zk, path, identifier)

    async def run[T](self, func: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Wait until elected, await `func(*args, **kwargs)` and return its result.

        If the leadership may be lost, the function is cancelled. When it has ended, this client
        runs for election again. Keep its clean-up short, because another leader may already be
        elected meanwhile. An exception of the function is raised, unless it comes from the loss of
        the connection, session or lock. Cancellation ends the function and the leadership.
        """
        while True:
            async with self.lock as term:
                done, result = await _while_valid(term.lost, func, *args, **kwargs)
            if done:
                leading: T = result
                return leading

    async def contenders(self) -> list[str]:
        """Return the identifiers of all contenders in order, starting with the leader."""
        return await self.lock.contenders()

    async def leader(self) -> str | None:
        """Return the identifier of the leader, or None without one."""
        return next(iter(await self.contenders()), None)

    async def __aenter__(self) -> Lock:
        """Wait until elected, and return the lock that represents the term."""
        await self.lock.acquire()
        return self.lock

    async def __aexit__(self, *_exc: object) -> None:
        """Give up the leadership."""
        await self.lock.release()


async def _while_valid[T](
    lost: asyncio.Event, func: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any
) -> tuple[bool, Any]:
    """Run the elected leader's `func`, and cancel it when the event `lost` is set.

    Returns (True, the function's result), or (False, None) if losing the leadership ended it.
    """

    async def work() -> T:
        return await func(*args, **kwargs)

    leading = asyncio.ensure_future(work())
    doubt = asyncio.ensure_future(lost.wait())
    try:
        await asyncio.wait({leading, doubt}, return_when=asyncio.FIRST_COMPLETED)
        leading.cancel()
        await asyncio.wait({leading})
        if lost.is_set() and leading.cancelled():
            return False, None
        error = leading.exception()
        if lost.is_set() and error and not BaseExceptionGroup("", [error]).split(_TERM_ENDED)[1]:
            return False, None
        return True, leading.result()
    finally:
        doubt.cancel()
        if not leading.done():
            leading.cancel()
            await asyncio.wait({leading})
            if not leading.cancelled():
                # retrieved and dropped, because the cancellation of this call is raised instead
                leading.exception()
