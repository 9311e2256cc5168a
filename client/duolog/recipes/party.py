"""`Party` and `ShallowParty`: ZooKeeper recipes that list the clients that have joined a group.

Source: kazoo's `Party` and `ShallowParty`; group membership in ZooKeeper's documentation.
"""

import asyncio
from typing import ClassVar, Self

from duolog_protocol.errors import Error, NoNodeError

from ..zk.client import SessionState, ZkClient
from ..zk.pure.watches import Watcher
from .claims import Claim, Pauses, asyncio_client, ensure_path, finish, identifiers
from .sharing import OpenBlocks


class _Membership:
    """The base of `Party` and `ShallowParty`: joins a group, stays a member, and leaves it.

    After the session was LOST the member joins again automatically. Until then, and possibly while
    the session is SUSPENDED, other clients do not see it.
    """

    _marker: ClassVar[str] = ""

    def __init__(self, zk: ZkClient, path: str, identifier: str = "") -> None:
        self.path = path = path.removesuffix("/") or path
        self.identifier = identifier
        self._zk = asyncio_client(zk, path)
        self._blocks = OpenBlocks()
        self._joining = asyncio.Lock()
        self._claim: Claim | None = None
        self._again: asyncio.Task[None] | None = None

    @property
    def participating(self) -> bool:
        """True between `join` and `leave`."""
        return self._claim is not None

    @property
    def node(self) -> str | None:
        """Name of this member's znode, or None if it does not exist."""
        claim = self._claim
        return claim.name if claim is not None and claim.path is not None else None

    def _new_claim(self) -> Claim:
        raise AssertionError("a subclass must define this")

    async def join(self) -> None:
        """Join the group. Retries after lost connections. Cancellation withdraws the membership."""
        async with self._joining:
            if self._claim is not None:
                return
            claim = self._claim = self._new_claim()
            self._zk.add_listener(self._on_state)
            try:
                await claim.create()
            except BaseException:
                self._stop()
                raise
            finally:
                if self._claim is not claim:  # another task may have called `leave`
                    claim.withdraw()

    def _on_state(self, state: SessionState) -> None:
        claim, idle = self._claim, self._again is None or self._again.done()
        if state is SessionState.CONNECTED and claim is not None and idle:
            self._again = self._zk.spawn(f"join {self.path}", self._join_again(claim))

    async def _join_again(self, claim: Claim) -> None:
        pauses = Pauses(self._zk)
        while self._claim is claim and not claim.is_current:
            try:
                await claim.create()
            except Error as error:
                await pauses.after(error)

    async def leave(self) -> bool:
        """Leave the group. Returns False if this client is not a member.

        After a cancellation a task of the client completes the operation.
        """
        if self._claim is None:
            return False
        await finish(self._zk, self._stop())
        return True

    def _stop(self) -> asyncio.Task[None] | None:
        self._zk.remove_listener(self._on_state)
        if self._again is not None:
            self._again.cancel()
            self._again = None
        claim, self._claim = self._claim, None
        return claim.withdraw() if claim is not None else None

    async def _names(self, watch: Watcher | None = None) -> list[str]:
        """Return the names of the members' znodes.

        With `watch` the path is created if necessary.
        """
        while True:
            try:
                names = await self._zk.get_children(self.path, watch)
                return sorted(name for name in names if self._marker in name)
            except NoNodeError:
                if watch is None:
                    return []
                await ensure_path(self._zk, self.path)

    async def size(self) -> int:
        """Return the number of members."""
        return len(await self._names())

    async def __aenter__(self) -> Self:
        await self.join()
        await self._blocks.enter()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        if self._blocks.leave():
            await self.leave()


class Party(_Membership):
    """A group whose members can have any text as their identifier.

        async with Party(zk, "/workers", "host-1") as party:
            print(await party.members())

    `path` is the parent of the members' znodes and is created if it does not exist. `identifier` is
    stored as the data of the znode, so `members` needs one request per member.

    After the session was LOST the member joins again automatically. Until then other clients do not
    see it.
    """

    _marker = "__party__"

    def _new_claim(self) -> Claim:
        data = self.identifier.encode()
        return Claim(self._zk, self.path, self._marker, data, sequence=False)

    async def members(self) -> list[str]:
        """Return the identifiers of the members, in no particular order."""
        return await identifiers(self._zk, self.path, await self._names())


class ShallowParty(_Membership):
    """A group like `Party` that is listed with a single request.

    `identifier` is part of the name of the znode, so it must be valid in a path.
    """

    def _new_claim(self) -> Claim:
        if "/" in self.identifier:
            raise ValueError(f"identifier must not contain /, got {self.identifier!r}")
        data = self.identifier.encode()
        return Claim(self._zk, self.path, f"-{self.identifier}", data, sequence=False)

    async def members(self, watch: Watcher | None = None) -> list[str]:
        """Return the identifiers of the members, in no particular order.

        `watch` is called once, when a member joins or leaves.
        """
        return [name.partition("-")[2] for name in await self._names(watch)]
