"""Lets a test read znodes, list the sessions of its ZooKeeper servers, and expire a session.

The methods use the test cluster's own clients, which are exempt from injected faults.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from duolog import ZkClient
from duolog_protocol.errors import Error, NoNodeError, SessionExpiredError

from ..faults.zk_interceptor import ZkCaller
from ..member import OWN_CLIENT_ID, SERVE_SECONDS, Member, call_on
from .questions import NotYetError, wait_for


class ZkSession(NamedTuple):
    """A connected session of the program."""

    session_id: int
    server: str
    """Name of the server to which it is connected, such as zk-1."""
    ephemerals: tuple[str, ...]
    """Paths of its ephemeral znodes."""
    watches: tuple[str, ...]
    """Paths that it watches."""


class Znodes:
    """A wait that times out raises Error with the last state that it saw."""

    def __init__(
        self, servers: Sequence[Member], callers_of: Callable[[Member], list[ZkCaller]]
    ) -> None:
        self._servers = servers
        self._callers_of = callers_of

    def _serving(self) -> list[Member]:
        if found := [each for each in self._servers if each.is_serving]:
            return [each for each in found if each.zk.role] or found
        raise Error("no zkserver is serving clients: start or resume one")

    def _client(self, client_id: tuple[int, bytes] | None = None) -> ZkClient:
        hosts = ",".join(each.address for each in self._serving())
        return ZkClient(hosts, client_id=client_id, client_name=OWN_CLIENT_ID)

    async def _ask[T](
        self, failure: str, timeout: float, question: Callable[[ZkClient], Awaitable[T]]
    ) -> T:
        async def attempt() -> T:
            await client.sync()
            try:
                return await question(client)
            except NoNodeError:
                raise NotYetError("it does not exist") from None

        async with self._client() as client:
            return await wait_for(failure, timeout, attempt)

    async def znode(
        self, path: str, data: bytes | None = None, *, timeout: float = SERVE_SECONDS
    ) -> bytes | None:
        """Return the data of a znode, once it exists and, if they are given, has these `data`."""

        async def get(client: ZkClient) -> bytes | None:
            found, _ = await client.get(path)
            if data is not None and found != data:
                raise NotYetError(f"it has {found!r:.80}")
            return found

        return await self._ask(f"znode {path} is not as expected", timeout, get)

    async def children(
        self, path: str, count: int | None = None, *, timeout: float = SERVE_SECONDS
    ) -> list[str]:
        """Return the sorted children of a znode, once it exists and has exactly `count` of them."""

        async def get(client: ZkClient) -> list[str]:
            found = sorted(await client.get_children(path))
            if count not in (None, len(found)):
                raise NotYetError(f"it has {len(found)}: {', '.join(found[:10])}")
            return found

        return await self._ask(f"znode {path} does not have {count} children", timeout, get)

    async def sessions(self) -> list[ZkSession]:
        """Return the sessions of the program that are connected."""

        def of_server(member: Member) -> list[ZkSession]:
            return [
                ZkSession(
                    session.session_id,
                    member.name,
                    tuple(sorted(session.ephemerals)),
                    tuple(sorted({path for _, path in each.connection.watched})),
                )
                for each in self._callers_of(member)
                if (session := each.connection.session) is not None and not each.link.closed
            ]

        return sorted([x for each in self._serving() for x in await call_on(each, of_server, each)])

    async def expire_session(self, client_id: tuple[int, bytes] | int | str | None) -> None:
        """End the ZooKeeper session of a client, as if it had expired.

        `client_id`: the attribute of this name of kazoo and `ZkClient`, a session id, or the path
        of an ephemeral znode of the session.
        """
        if client_id is None:
            raise Error("the client has no session: connect it first")
        if isinstance(client_id, str):
            async with self._client() as client:
                await client.sync()
                stat = await client.exists(client_id)
            if stat is None or not stat.ephemeral_owner:
                raise Error(f"{client_id} is not an ephemeral znode: wait for it with `znode`")
            client_id = stat.ephemeral_owner
        if isinstance(client_id, int):
            client_id = client_id, self._serving()[0].zk.node.session_password(client_id)
        is_closed = False
        while not is_closed:  # the client may take the session back before it is closed here
            second = self._client(client_id)
            try:
                await second.start()
            except SessionExpiredError:
                is_closed = True
            finally:
                is_closed = await second.close() or is_closed
