"""`BlockingZkClient` and `BlockingLock`: a ZooKeeper session for programs without asyncio."""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple, Self, cast

from ..arguments import Names
from ..executor import Executor
from ..recipes.lock import Lock, lost_lock_error
from ..serializers import is_async
from ..zk.client import Transaction, ZkClient
from ..zk.pure.session import SessionState
from ..zk.pure.watches import WatchedEvent
from .methods import arguments_of, blocking, direct
from .wrapper import BlockingClient, in_thread


class _Callback(NamedTuple):
    """Passes events to a watch or listener in another thread, where it may call the client."""

    function: Callable[[Any], object]
    thread: Executor

    def __call__(self, event: object) -> None:
        self.thread.submit(self.function, event)


class BlockingZkClient(BlockingClient):
    """A `ZkClient` whose methods block. Watches and listeners run in order, in another thread."""

    _client: ZkClient
    _stops_when_dropped = False  # its watches and ephemeral znodes still serve the program

    @arguments_of(ZkClient.__init__)
    def __init__(self, *hosts: Any, **settings: Any) -> None:
        super().__init__(partial(ZkClient, *hosts, **settings), survives_fork=False)

    def close(self) -> bool:
        """Close the session; see `ZkClient.close`."""
        return bool(self._end(self._client.close))

    @property
    def state(self) -> SessionState:
        """The state of the session."""
        return self._client.state

    @property
    def client_id(self) -> tuple[int, bytes] | None:
        """The id and the password of the session."""
        return self._client.client_id

    def retry[T](self, func: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Call a blocking function in another thread, again after each lost connection."""
        return cast(T, super()._call("retry", in_thread, partial(func, *args, **kwargs)))

    def transaction(self) -> AbstractContextManager[Transaction]:
        """Return a block for `with` that commits the operations of a `Transaction` at its end."""
        return self._block(self._client.transaction)

    @arguments_of(ZkClient.events)
    @contextmanager
    def events(self, *path: Any, **options: Any) -> Iterator[Iterator[WatchedEvent]]:
        """Return a block for `with` that gives an iterator of changes; see `ZkClient.events`."""

        async def next_event() -> Any:
            return await anext(stream, None)

        with self._block(partial(self._client.events, *path, **options)) as stream:
            yield iter(partial(self._run, next_event), None)

    def _call(self, name: str, /, *arguments: Any, **keywords: Any) -> Any:
        def passed(given: Any) -> Any:
            if not callable(given) or is_async(given):
                return given
            self._own().callbacks.start()
            return _Callback(given, self._own().callbacks)

        named = {key: passed(given) for key, given in keywords.items()}
        return super()._call(name, *map(passed, arguments), **named)

    add_listener = direct(ZkClient.add_listener)
    remove_listener = direct(ZkClient.remove_listener)
    forget_watch = direct(ZkClient.forget_watch)
    wait_for = blocking(ZkClient.wait_for)
    create = blocking(ZkClient.create)
    ensure_path = blocking(ZkClient.ensure_path)
    delete = blocking(ZkClient.delete)
    set = blocking(ZkClient.set)
    set_acls = blocking(ZkClient.set_acls)
    exists = blocking(ZkClient.exists)
    get = blocking(ZkClient.get)
    get_children = blocking(ZkClient.get_children)
    get_acls = blocking(ZkClient.get_acls)
    get_ephemerals = blocking(ZkClient.get_ephemerals)
    get_all_children_number = blocking(ZkClient.get_all_children_number)
    sync = blocking(ZkClient.sync)
    check = blocking(ZkClient.check)
    reconfig = blocking(ZkClient.reconfig)
    add_auth = blocking(ZkClient.add_auth)
    whoami = blocking(ZkClient.whoami)
    check_watches = blocking(ZkClient.check_watches)
    remove_watches = blocking(ZkClient.remove_watches)


class BlockingLock:
    """A `Lock` whose methods block. Threads that share the object wait for each other."""

    def __init__(
        self, zk: BlockingZkClient, path: str, identifier: str = "", extra_lock_patterns: Names = ()
    ) -> None:
        self._zk = zk
        self._lock = Lock(zk._client, path, identifier, extra_lock_patterns)
        self._holder: threading.Thread | None = None

    @property
    def is_acquired(self) -> bool:
        """True between `acquire` and `release`."""
        return self._lock.is_acquired

    @property
    def is_lost(self) -> bool:
        """True if another client may have the lock; see `Lock.lost`."""
        return self._lock.lost.is_set()

    @property
    def token(self) -> int:
        """The fencing token; see `Lock.token`."""
        return self._lock.token

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock; see `Lock.acquire`. Ctrl-C withdraws the request."""

        def undo(is_acquired: bool) -> None:
            if is_acquired:
                self._zk._client.spawn("release lock", self._lock.release())

        is_holder = self._holder is threading.current_thread() and self.is_acquired
        if blocking and is_holder and self.is_lost:
            raise lost_lock_error(self._lock.path)

        left = self._zk._started(timeout)
        is_acquired = bool(self._zk._run(partial(self._lock.acquire, blocking, left), left, undo))
        if is_acquired:
            self._holder = threading.current_thread()
        return is_acquired

    def transaction(self) -> AbstractContextManager[Transaction]:
        """Return a block whose operations fail if this client no longer has the lock."""
        return self._zk._block(self._lock.transaction)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.release()

    def _call(self, name: str) -> Any:
        return self._zk._run(getattr(self._lock, name))

    release = blocking(Lock.release)
    contenders = blocking(Lock.contenders)
