"""The faults, and the hook in a `ZkClient` that forks a case for each of them at each request.

A fault has a moment:

    before      the request is not sent yet
    after       the server has executed the request, but the client has not seen the response
    answered    the client has just received the response

It also has one or more effects:

    cut         the connection ends
    gap         ... and no server is reachable for longer than the timeouts of the programs
    expire      ... until the session has expired
    outage      ... for longer than the default timeout of a request
    leader      ... because the leader of the ensemble is killed, and restarted later
    slow        the response arrives after the timeouts of the programs
    cancel      the program's task is cancelled
    kill        the broker that sends the request is killed, and restarted later
    pause       that broker is paused until its session has expired
"""

import asyncio
import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from duolog import ConnectionLostError, ZkClient
from duolog_cluster.sim import SimCluster
from duolog_cluster.sim.cluster import SimMember

SESSION_SECONDS: Final = 4
TIMEOUT_SECONDS: Final = 0.7
"""The timeout that the programs give to their calls."""
WRITES: Final = ("Multi", "Create", "Delete", "SetData", "SetAcl")
_UNREACHABLE_SECONDS: Final = {"cut": 0, "leader": 0, "gap": 1.5, "expire": 6.5, "outage": 11}
_RESPONSE_SECONDS: Final = 0.05
_RESTART_SECONDS: Final = 2

ChooseFaults = Callable[[str, str], Sequence[str]]
"""Returns the faults for a request, given the name of its API and its first paths."""


class Injector:
    """One run of a program. A forked child has the fault of its case, and the parent has none."""

    def __init__(self, cluster: SimCluster, title: str, only: str) -> None:
        self._cluster = cluster
        self._only = only
        self._requests: Counter[str] = Counter()
        self.title = title
        self.fault = ""
        self.is_armed = False
        self.cancel: Callable[[], object] = lambda: None
        """Performs the effect `cancel`."""
        self.calm_at_s = 0.0
        """The time of the event loop at which the fault is over."""
        self.violations: list[str] = []
        self.counts: Counter[str] = Counter(cases=0, violations=0)

    def check(self, holds: object, text: str) -> None:
        if not holds:
            self.violations.append(text)

    async def until_calm(self) -> None:
        await self._cluster.world.sleep(self.calm_at_s - asyncio.get_running_loop().time())

    def end(self) -> None:
        """Report the violations. In a child, this ends the process."""
        if self.violations:
            print(f"VIOLATION {self.title}: {'; '.join(self.violations)[:2000]}", flush=True)
        if self.fault:
            os._exit(bool(self.violations))
        self.counts["violations"] += bool(self.violations)

    def attach(self, zk: ZkClient, choose: ChooseFaults, broker: SimMember | None = None) -> None:
        """Inject faults into the requests of a client, which may be that of a broker."""
        send = zk._keeper._send

        async def send_with_faults(link: Any, api: Any, message: Any, *rest: Any) -> Any:
            if not self.is_armed or not self._fork(api.name, message, choose):
                return await send(link, api, message, *rest)

            moment, *effects = self.fault.split()
            if moment == "before":
                self._strike(effects, zk, link, broker)
                await asyncio.sleep(0)  # lets a cancellation arrive
            elif moment == "after":
                link.transport.pause_reading()
                later = asyncio.get_running_loop().call_later
                later(_RESPONSE_SECONDS, self._strike, effects, zk, link, broker)
            try:
                return await send(link, api, message, *rest)
            finally:
                if moment == "answered":
                    self._strike(effects, zk, link, broker)

        zk._keeper._send = send_with_faults

    def _fork(self, api_name: str, message: Any, choose: ChooseFaults) -> bool:
        """Run the cases of one request, one after another. Returns True in each child."""
        paths = re.findall(r"'(/(?!controller_epoch)[^']*)'", repr(message))
        path = re.sub(r"[0-9a-f]{32}", "*", paths[0]) if paths else ""
        self._requests[api_name] += 1
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        for fault in choose(api_name, path):
            title = f"{self.title} {api_name}#{self._requests[api_name]} {fault}"
            if not re.search(self._only, title):
                continue

            sys.stdout.flush()
            pid = os.fork()
            if not pid:
                # asyncio forgets both in a child.
                asyncio._set_running_loop(loop)
                asyncio._enter_task(loop, task)
                self.title = f"{title} ({path})"
                self.fault = fault
                self.is_armed = False
                return True
            self.counts["cases"] += 1
            self.counts["violations"] += bool(os.waitpid(pid, 0)[1])
        return False

    def _strike(
        self, effects: list[str], zk: ZkClient, link: Any, broker: SimMember | None
    ) -> None:
        cluster = self._cluster
        for effect in effects:
            if effect in _UNREACHABLE_SECONDS:
                self._disconnect(zk, link, _UNREACHABLE_SECONDS[effect])
            if effect == "cancel":
                self.cancel()
            elif effect == "leader":
                assert cluster.zk_leader is not None
                self._interrupt(cluster.kill, cluster.start, cluster.zk_leader, _RESTART_SECONDS)
            elif effect == "kill":
                self._interrupt(cluster.kill, cluster.start, broker, _RESTART_SECONDS)
            elif effect == "pause":
                self._interrupt(cluster.pause, cluster.resume, broker, 1.5 * SESSION_SECONDS)

        if not link.closed:
            delay = _UNREACHABLE_SECONDS["gap"] if "slow" in effects else 0
            asyncio.get_running_loop().call_later(delay, link.transport.resume_reading)

    def _disconnect(self, zk: ZkClient, link: Any, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        connect = zk._keeper._connect_link
        self.calm_at_s = reachable_at_s = loop.time() + seconds

        async def refuse(*arguments: Any, **keywords: Any) -> Any:
            if loop.time() < reachable_at_s:
                raise ConnectionLostError("the sweep refuses the connection")
            return await connect(*arguments, **keywords)

        zk._keeper._connect_link = refuse
        link.abort()

    def _interrupt(self, begin: Any, end: Any, server: SimMember | None, seconds: float) -> None:
        """Stop a server for a while. The timers are the story's, because they outlive it."""
        home = self._cluster.world.home.process
        assert home is not None
        self.calm_at_s = asyncio.get_running_loop().time() + seconds
        home.post(begin, server)
        home.post(home.later, int(seconds * 1e6), lambda: end(server))
