"""`ZkClient`: a session with zkserver. Its methods are kazoo's, as coroutines.

Owns the client's life cycle and the state of its session. The operations on znodes are in
`zk_operations.py`, the connection is in `zk_keeper.py`.

Source: ZooKeeper's `ClientCnxn`, kazoo's `KazooClient`.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from duolog_protocol.errors import RequestTimeoutError
from duolog_runtime.connection import connect as connect_link

from ..arguments import Acls, acl_entries, credentials
from ..clock import Clock, SystemClock
from ..core.zk_session import Session, SessionState, parse_hosts
from ..core.zk_watches import WatchedEvent
from ..retry import Retry
from .events import WatchStream
from .keeper import Connect, Listener, SessionKeeper
from .operations import ZkOperations
from .transaction import MultiRead, Transaction

T = TypeVar("T")

if TYPE_CHECKING:
    import ssl

DEFAULT_HOSTS: Final = "127.0.0.1:2181"

__all__ = [
    "MultiRead",
    "SessionState",
    "Transaction",
    "WatchStream",
    "WatchedEvent",
    "ZkClient",
]


class ZkClient(ZkOperations):
    """A client of zkserver with one session.

        async with ZkClient("127.0.0.1:2181") as zk:
            await zk.create("/a", b"data")

    While the connection is lost, calls wait for the next one. Arguments:

    - `hosts`: `HOST[:PORT][,HOST[:PORT]...][/chroot]`, or a list of addresses. All paths of this
      client are below the chroot.
    - `session_timeout`: requested session timeout in seconds; the server may choose another value
      (`negotiated_timeout`).
    - `client_id`: (session id, password) of an existing session to resume.
    - `auth_data`: (scheme, credential) pairs, or one pair, as for `add_auth`.
    - `client_name`: name of this client, sent to the server.
    - `ssl_context`: connect with TLS; `client_tls_context` creates a context.
    - `default_acl`: ACL of the znodes that are created without one; default: OPEN_ACL_UNSAFE.
    - `rng`, `clock`, `connect`: replace the random source, the clocks and the function that opens
      connections, for simulations.

    An invalid argument raises ConfigError. Each operation takes a `timeout` in seconds (default:
    twice the session timeout) and raises:

    - RequestTimeoutError if there is no response in time. The server may have executed the
      operation.
    - ConnectionLostError if the connection ended during a write, which the server may have
      executed. Reads are repeated instead.
    - SessionExpiredError if the session has expired.
    - the ZkError with which the server answered.

    Cancellation does not withdraw a request that was sent.
    """

    def __init__(
        self,
        hosts: str | Sequence[str] = DEFAULT_HOSTS,
        *,
        session_timeout: float = 10.0,
        client_id: tuple[int, bytes] | None = None,
        auth_data: Sequence[tuple[str, bytes | str]] | tuple[str, bytes | str] = (),
        client_name: str = "duolog",
        ssl_context: ssl.SSLContext | None = None,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        connect: Connect | None = None,
        default_acl: Acls | None = None,
    ) -> None:
        parsed = parse_hosts(hosts)
        self.chroot = parsed.chroot
        self.rng = rng or random.Random()
        self._session = Session(parsed, int(session_timeout * 1000), self.rng, client_id)
        self._keeper = SessionKeeper(
            self._session,
            chroot=parsed.chroot,
            client_name=client_name,
            clock=clock or SystemClock(),
            attach_only=client_id is not None,
            credentials=credentials(auth_data),
            connect=connect or partial(connect_link, ssl_context=ssl_context),
        )
        if default_acl is not None:
            self._keeper.default_acl = acl_entries(default_acl)

    # ---- life cycle ----------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    async def start(self, timeout: float | None = None) -> None:
        """Connect and open the session, or resume the session given as `client_id`.

        Raises RequestTimeoutError if no server accepts the session within `timeout` seconds
        (default: the session timeout), and SessionExpiredError if the given session has expired.
        """
        await self._keeper.start(timeout)

    async def close(self) -> bool:
        """Close the session and the connection. Idempotent.

        Returns True if the server has confirmed the end of the session and thus deleted its
        ephemeral znodes. Otherwise the session expires after its timeout.
        """
        return await self._keeper.close()

    @property
    def state(self) -> SessionState:
        """State of the session, as far as the client knows."""
        return self._session.state

    @property
    def connected(self) -> bool:
        """True if the state is CONNECTED."""
        return self._session.state is SessionState.CONNECTED

    @property
    def client_id(self) -> tuple[int, bytes] | None:
        """(session id, password), or None without a session.

        Another client can resume the session with it.
        """
        session = self._session
        return (session.session_id, session.password) if session.session_id else None

    @property
    def negotiated_timeout(self) -> float:
        """Session timeout that the server has chosen, in seconds."""
        return self._session.timeout_ms / 1000

    @property
    def last_zxid_seen(self) -> int:
        """Highest zxid in the responses and events that this client has received."""
        return self._session.last_zxid_seen

    def add_listener(self, listener: Listener) -> None:
        """Call `listener` with each new SessionState.

        It runs in the event loop and must not block.
        """
        self._keeper.listeners.append(listener)

    def remove_listener(self, listener: Listener) -> None:
        """Remove a listener. Idempotent."""
        if listener in self._keeper.listeners:
            self._keeper.listeners.remove(listener)

    def abandon(self) -> None:
        """Stop without closing the session, as if the process had died.

        The session expires. Idempotent.
        """
        self._keeper.abandon()

    async def states(self) -> AsyncIterator[SessionState]:
        """Yield the current state and each new one, until the client is closed."""
        seen: deque[SessionState] = deque([self.state])
        changed = asyncio.Event()
        changed.set()

        def listener(state: SessionState) -> None:
            seen.append(state)
            changed.set()

        self.add_listener(listener)
        try:
            while not (self._keeper.closing and not seen):
                await changed.wait()
                changed.clear()
                while seen:
                    yield seen.popleft()
        finally:
            self.remove_listener(listener)

    async def wait_for(self, state: SessionState, timeout: float | None = None) -> None:
        """Wait until the session is in `state`.

        Raises RequestTimeoutError after `timeout` seconds.
        """
        reached = asyncio.Event()

        def listener(now: SessionState) -> None:
            if now is state:
                reached.set()

        self.add_listener(listener)
        try:
            async with asyncio.timeout(timeout):
                while self.state is not state:
                    self._keeper.check_alive()
                    await reached.wait()
                    reached.clear()
        except TimeoutError:
            raise RequestTimeoutError(
                f"the session was not {state.value} within {timeout} s"
            ) from None
        finally:
            self.remove_listener(listener)

    # ---- for recipes -----------------------------------------------------------------------------

    def spawn(self, name: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a task that is cancelled when the client is closed.

        An exception of the task goes to the exception handler of the event loop.
        """
        return self._keeper.tasks.spawn(name, work)

    async def retry(self, func: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> T:
        """Await `func(*args, **kwargs)`, and repeat it while it raises retriable errors."""
        return await Retry(max_tries=None, rng=self.rng)(func, *args, **kwargs)
