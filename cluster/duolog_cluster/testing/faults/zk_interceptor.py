"""Intercepts the client requests to one ZooKeeper server of a test cluster, to inject faults.

Each request of the tested program is recorded. Then the faults that the test has requested, and
those of chaos mode, may act on it. The requests of the brokers and of the test cluster's own
clients pass untouched.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.zk import zk_messages as zk
from duolog_runtime.net.connection import ServerLink
from zkserver.requests.connection import Connection
from zkserver.requests.events import Request
from zkserver.wire.zk_codec import REFUSED, Refusal

from ..member import OWN_CLIENT_ID, POLL_SECONDS, Member
from .exchange import SeenRequest, scalar_fields
from .request_faults import ZK_NAMES, RequestFault, RequestFaults, after_delays
from .slow_links import slow_down
from .topic_parts import REASON

_OWN_CLIENTS: Final = (OWN_CLIENT_ID, "kbroker", "duolog-console")
_SHOWN_PATHS: Final = 2
_VARIANTS: Final = {zk.CREATE2_KEY: zk.CREATE.key, zk.GET_CHILDREN2_KEY: zk.GET_CHILDREN.key}


class ZkCaller:
    """The state of one connection of the program."""

    def __init__(self, connection: Connection, process: Callable[[list[Request]], None]) -> None:
        self.connection = connection
        self.link: ServerLink = connection.link
        self.process = process
        self.waiting: deque[Request] = deque()
        self.held: ZkExchange | None = None
        """The request that keeps the later ones waiting."""
        self.watched: ZkExchange | None = None
        """The request whose response has a fault."""
        self.delayed: list[Callable[[], None]] | None = None
        self.spared_count = 0
        """Number of further requests that chaos spares."""
        self._loop = asyncio.get_running_loop()

    @property
    def session_id(self) -> int:
        """0 before the connection has a session."""
        session = self.connection.session
        return 0 if session is None else session.session_id

    @property
    def has_stake(self) -> bool:
        """Whether the session has an ephemeral znode or a watch."""
        session = self.connection.session
        return session is not None and bool(session.ephemerals or self.connection.watched)

    def describe_stake(self) -> str:
        """Return the first ephemeral znodes or watches, for a report."""
        session = self.connection.session
        paths = [] if session is None else list(session.ephemerals)
        paths += [f"a watch of {path}" for _, path in list(self.connection.watched)]
        return ", ".join(paths[:_SHOWN_PATHS]) or "no znode"

    def close(self) -> None:
        """Close the connection, from any thread."""
        self._loop.call_soon_threadsafe(self.link.close)


class ZkExchange:
    """One request with its faults."""

    def __init__(self, request: Request, message: Any, caller: ZkCaller, seen: SeenRequest) -> None:
        self.request = request
        self.key: int = request[0]
        self.message = message
        self.caller = caller
        self.seen = seen
        self.is_dropped = False
        """Whether the connection closes in place of the response."""
        self.delays: list[RequestFault] = []
        self.may_start: Callable[[], bool] | None = None
        """Holds this request and the later ones back while it returns false."""
        self.on_answer: Callable[[], None] | None = None

    @property
    def is_watched(self) -> bool:
        """Whether the response has a fault."""
        return self.is_dropped or bool(self.delays) or self.on_answer is not None


class ZkInterceptor:
    """The `Intercept` of one run of a zkserver. It belongs to that server's loop."""

    def __init__(
        self,
        member: Member,
        faults: RequestFaults,
        requests: deque[tuple[int, SeenRequest]],
        chaos: Callable[[ZkExchange], None],
    ) -> None:
        self._member = member
        self._faults = faults
        self._requests = requests
        self._chaos = chaos
        self._own: set[Connection] = set()
        self.callers: dict[Connection, ZkCaller] = {}

    def on_requests(
        self,
        connection: Connection,
        requests: list[Request],
        process: Callable[[list[Request]], None],
    ) -> None:
        """See `Intercept`."""
        if connection not in self.callers and connection not in self._own:
            key, _, message = requests[0]
            if key == API_VERSIONS.key and message.client_software_name in _OWN_CLIENTS:
                self._own.add(connection)
            else:
                self.callers[connection] = ZkCaller(connection, process)
        if connection in self._own:
            process(requests)
            return
        caller = self.callers[connection]
        self._slow_down(caller)
        caller.waiting += requests
        if caller.held is None:
            self._continue(caller)

    def slow_connections(self) -> None:
        """Apply the faults of that name to the open connections of the program."""
        for caller in self.callers.values():
            self._slow_down(caller)

    def _slow_down(self, caller: ZkCaller) -> None:
        slow_down(caller.link, hex(caller.session_id), self._member, self._faults)

    def on_output(self, connection: Connection, send: Callable[[], None]) -> None:
        """See `Intercept`."""
        caller = self.callers.get(connection)
        if caller is None:
            send()
            return
        exchange, is_answered = caller.watched, not connection.outstanding_count()
        if exchange is not None and exchange.is_dropped:
            send = caller.link.close if is_answered else _nothing
        elif exchange is not None and is_answered:
            caller.watched = None
        if exchange is not None and is_answered:
            if exchange.on_answer is not None:
                exchange.on_answer()
            if exchange.delays and caller.delayed is None:
                caller.delayed = [send]
                after_delays(exchange.delays, partial(_release, caller))
                return
        if caller.delayed is None:
            send()
        else:
            caller.delayed.append(send)

    def on_closed(self, connection: Connection) -> None:
        """See `Intercept`."""
        self._own.discard(connection)
        self.callers.pop(connection, None)

    def drop_connections(self, client_id: str | None) -> int:
        """Close the connections of the program, or of one session, and return their number."""
        found = [
            each
            for each in self.callers.values()
            if not each.link.closed and client_id in (None, hex(each.session_id))
        ]
        for each in found:
            each.link.abort()
        return len(found)

    def _continue(self, caller: ZkCaller) -> None:
        """Pass the waiting requests to the core, up to one that must wait."""
        ready: list[Request] = []
        while (caller.held or caller.waiting) and not caller.link.closed:
            exchange = caller.held or self._examine(caller.waiting.popleft(), caller)
            # A request with a fault of its response is alone in the core.
            is_busy = bool(ready) or caller.connection.outstanding_count() > 0
            must_wait = caller.watched is not None or (exchange.is_watched and is_busy)
            if must_wait or not (exchange.may_start is None or exchange.may_start()):
                caller.held = exchange
                asyncio.get_running_loop().call_later(POLL_SECONDS, self._continue, caller)
                break
            caller.held = None
            ready.append(exchange.request)
            if exchange.is_watched:
                caller.watched = exchange
        if ready and not caller.link.closed:
            caller.process(ready)

    def _examine(self, request: Request, caller: ZkCaller) -> ZkExchange:
        key, correlation_id, message = request
        fields = {}
        if -key in ZK_NAMES:  # the decoders return plain tuples for the most frequent requests
            message = zk.ZK_APIS[_VARIANTS.get(key, key)].request.cls(*message)
            fields = scalar_fields(message)
        paths = [each[1] for each in getattr(message, "ops", ())]
        if paths:
            fields["path"] = paths[0]
        elif "path" in fields:
            paths = [fields["path"]]
        session = hex(caller.session_id or fields.get("session_id", 0))
        seen = SeenRequest(ZK_NAMES.get(-key, ""), session, self._member.name, (), fields)
        exchange = ZkExchange(request, message, caller, seen)
        if not seen.api:
            return exchange
        self._requests.append((-key, seen))
        is_hit = False
        for fault in self._faults.active:
            if fault.matches(-key, paths, session, self._member) and self._faults.hits(fault):
                is_hit = True
                if fault.action == "delay":
                    exchange.delays.append(fault)
                elif fault.action == "drop response":
                    exchange.is_dropped = True
                elif fault.action == "drop connection":
                    caller.link.close()
                    break
                else:
                    refusal = Refusal(fault.error, REASON, key == zk.CONNECT.key)
                    exchange.request = REFUSED, correlation_id, refusal
                    break
        if not is_hit:
            self._chaos(exchange)
        return exchange


def _release(caller: ZkCaller) -> None:
    delayed, caller.delayed = caller.delayed, None
    for send in delayed or ():
        send()


def _nothing() -> None:
    """Discard a watch event that comes before a lost response."""
