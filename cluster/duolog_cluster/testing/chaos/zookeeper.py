"""The faults that chaos mode injects into the tested program's ZooKeeper clients.

A fault can drop the response to a request, close the request's connection, or delay the request.
Chaos mode also expires or disconnects a session, but only once that session has an ephemeral znode
or a watch. It expires a session in these steps:

1. Chaos mode waits for a pause between the session's requests. From now on, it holds back the
   requests of all other sessions. Otherwise their clients could finish their work, and the test
   could end before the session has expired.
2. Chaos mode closes the session's connection, and holds back the client's attempt to reconnect.
3. Chaos mode expires the session, and lets the other sessions continue. They can now take the
   locks that the expired session held.
4. Chaos mode lets the client reconnect, and the client learns that its session has expired.

As in ZooKeeper, the client thus notices its lost connection before other clients see the expiry.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from duolog_protocol.types import CreateMode
from duolog_protocol.zk import zk_messages as zk

from ..faults.zk_interceptor import ZkCaller, ZkExchange
from ..member import POLL_SECONDS, find_member
from .context import ChaosContext, now_s
from .crashes import CRASHES, Crashes
from .plan import Choice, Plan
from .target import ChaosTarget

_IDLE_SECONDS: Final = 0.05
_BUSY_SECONDS: Final = 0.3
"""Maximum wait for a pause between the requests of a session."""
_AWAY_SECONDS: Final = 0.3
"""Time without a connection before the expiry, and again after it."""
_SLOW_SECONDS: Final = 0.5
_MAX_SECONDS: Final = 5.0
_SPARED_COUNT: Final = 3
"""Number of requests after a fault that meet none, so that a retry succeeds."""
_CREATES: Final = (zk.CREATE.key, zk.CREATE2_KEY)
_WRITES: Final = (zk.SET_DATA.key, zk.DELETE.key, zk.MULTI.key, *_CREATES)
_READS: Final = (zk.GET_DATA.key, zk.EXISTS.key, zk.GET_CHILDREN.key, zk.GET_CHILDREN2_KEY)
_SEQUENTIAL: Final = [each for each in CreateMode if "SEQUENTIAL" in each.name]
_EPHEMERAL: Final = (CreateMode.EPHEMERAL, CreateMode.EPHEMERAL_SEQUENTIAL)


class _Outage:
    """The fault of a session in progress."""

    def __init__(self, session_id: int, caller: ZkCaller, is_late: Callable[[], bool]) -> None:
        self.session_id = session_id
        self.caller = caller
        self.is_late = is_late
        self.heard_s = now_s()
        self.holds_others = True
        self.is_away = False
        self.has_ended = False

    @property
    def is_over(self) -> bool:
        return self.has_ended or self.is_late()


class ZkChaos:
    """The hook runs on the threads of the zkservers."""

    def __init__(self, context: ChaosContext, cluster: ChaosTarget, crashes: Crashes) -> None:
        self._context = context
        self._cluster = cluster
        self._crashes = crashes
        self._outage: _Outage | None = None
        self._postponed: dict[tuple[Plan, int], Choice] = {}
        """The faults that wait until their session has an ephemeral znode or a watch again."""
        self._tasks: set[asyncio.Task[None]] = set()

    def on_request(self, exchange: ZkExchange) -> None:
        """Inject the fault of a request, or of its session."""
        plan, caller = self._context.active_plan, exchange.caller
        if plan is None or exchange.key in (zk.PING.key, zk.SET_WATCHES.key):
            return
        if self._outage is None or self._outage.is_over:
            self._outage = None
            for each in self._cluster._zk_callers():  # also those from before the start of chaos
                if self._outage is None and each.has_stake:
                    self._begin_outage(plan, each)
        if self._outage is not None:
            self._during_outage(exchange, self._outage)
        elif exchange.key == zk.CONNECT.key:
            caller.spared_count = _SPARED_COUNT if exchange.message.last_zxid_seen else 0
        elif not caller.session_id or self._fails_anyway(exchange):
            caller.spared_count = max(caller.spared_count - 1, 0)
        elif not self._inject(plan, exchange) and _is_stake(exchange):
            self._begin_outage(plan, caller)

    def _fails_anyway(self, exchange: ZkExchange) -> bool:
        """Return whether the znodes rule a request out; of a multi, its first operation."""
        key, message = exchange.key, exchange.message
        if key not in (*_WRITES, *_READS) or key == zk.EXISTS.key:
            return False
        is_create, is_delete = key in _CREATES, key == zk.DELETE.key
        if key == zk.MULTI.key:
            if not message.ops:
                return False
            message = message.ops[0]
            is_create = message.kind in (zk.MultiKind.CREATE, zk.MultiKind.CREATE2)
            is_delete = message.kind == zk.MultiKind.DELETE
        server = find_member(exchange.seen.broker, self._cluster.zk_servers)
        nodes = server.zk.node.state.tree.nodes
        node = nodes.get(message.path)
        if is_create:
            has_parent = (message.path.rpartition("/")[0] or "/") in nodes
            return not has_parent or (node is not None and message.flags not in _SEQUENTIAL)
        if node is None or (is_delete and node.children):
            return True
        return getattr(message, "version", -1) not in (-1, node.version)

    def _during_outage(self, exchange: ZkExchange, outage: _Outage) -> None:
        if exchange.key == zk.CONNECT.key:
            if exchange.message.session_id == outage.session_id:
                exchange.caller.spared_count = _SPARED_COUNT
                exchange.may_start = lambda: outage.is_over or not outage.is_away
        elif exchange.caller.session_id == outage.session_id:
            outage.heard_s = now_s()
        else:
            exchange.may_start = lambda: outage.is_over or not outage.holds_others

    def _inject(self, plan: Plan, exchange: ZkExchange) -> bool:
        """Return whether the request has a fault."""
        caller, key, message = exchange.caller, exchange.key, exchange.message
        if caller.spared_count:
            caller.spared_count -= 1
            return False
        choice = None
        if key in _WRITES and not (key in _CREATES and _is_parent(message)):
            if self._crashes.is_possible:
                choice = plan.choose("worker-write", caller.session_id, CRASHES)
            subject = caller.session_id, exchange.seen.api, getattr(message, "flags", 0)
            possible = ("lost-response", "lost-connection", "slow")
            choice = choice or plan.choose("znode-write", subject, possible)
        elif getattr(message, "watch", False):
            subject = caller.session_id, exchange.seen.api, 0
            choice = plan.choose("znode-watch", subject, ("lost-connection", "slow"))
        elif key in _READS:
            subject = caller.session_id, exchange.seen.api, 0
            choice = plan.choose("lost-read", subject, ("lost-read",))
            if choice is None and key == zk.GET_DATA.key:
                choice = plan.choose("znode-read", caller.session_id, ("slow",))
        if choice is None:
            return False
        path = exchange.seen.fields.get("path", "")
        plan.record(choice, f"{exchange.seen.api} of {path!r} from session {caller.session_id:#x}")
        if choice.kind == "slow":
            exchange.may_start = self._context.after(_SLOW_SECONDS)
        elif choice.kind == "lost-response":
            exchange.is_dropped = True
        elif choice.kind in ("lost-connection", "lost-read"):
            caller.link.close()
        else:
            exchange.on_answer = self._crashes.crash
        return True

    def _begin_outage(self, plan: Plan, caller: ZkCaller) -> None:
        session_id, servers = caller.session_id, self._cluster.zk_servers
        choice = self._postponed.pop((plan, session_id), None)
        if session_id and not plan.has_counted("session", session_id):
            possible = {"session-expiry", "disconnect"}
            if len(servers) >= 3 and all(each.is_serving for each in servers):
                possible.add("zk-leader")
            choice = plan.choose("session", session_id, possible)
        if choice is not None:
            self._outage = _Outage(session_id, caller, self._context.after(_MAX_SECONDS))
            task = asyncio.create_task(self._run(plan, choice, self._outage))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run(self, plan: Plan, choice: Choice, outage: _Outage) -> None:
        caller, is_busy = outage.caller, self._context.after(_BUSY_SECONDS)

        async def until(condition: Callable[[], bool]) -> None:
            while not (condition() or outage.is_over):  # noqa: ASYNC110 - other threads end it
                await asyncio.sleep(POLL_SECONDS)

        await until(lambda: is_busy() or now_s() >= outage.heard_s + _IDLE_SECONDS)
        if outage.is_over or caller.link.closed or not caller.has_stake:
            self._postponed[plan, outage.session_id] = choice
        else:
            plan.record(choice, f"session {outage.session_id:#x} with {caller.describe_stake()}")
            if choice.kind == "zk-leader":
                outage.holds_others = False
                await until(self._context.act(self._cluster.move_zk_leader).done)
            else:
                outage.is_away = True
                caller.close()
                if choice.kind == "session-expiry":
                    await until(self._context.after(_AWAY_SECONDS))
                    expire = self._cluster.expire_session
                    if not outage.is_over:
                        await until(self._context.act(lambda: expire(outage.session_id)).done)
                outage.holds_others = False
                await until(self._context.after(_AWAY_SECONDS))
        outage.has_ended = True


def _is_parent(message: Any) -> bool:
    """Return whether a new znode is an empty parent, as set-up code creates them."""
    return not message.data and message.flags in (CreateMode.PERSISTENT, CreateMode.CONTAINER)


def _is_stake(exchange: ZkExchange) -> bool:
    """Return whether a request creates something that ends with its session."""
    message = exchange.message
    creates = [message] if exchange.key in _CREATES else []
    creates += message.ops if exchange.key == zk.MULTI.key else ()
    is_ephemeral = any(each.flags in _EPHEMERAL for each in creates)
    return is_ephemeral or exchange.key == zk.ADD_WATCH.key or getattr(message, "watch", False)
