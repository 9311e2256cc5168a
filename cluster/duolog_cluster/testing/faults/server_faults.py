"""Lets a test pause or isolate a server, fill or stall its disk, and disturb its connections."""

import asyncio
import math
from collections.abc import Mapping, Sequence

from duolog_protocol.errors import ConfigError, Error
from duolog_runtime.disk.files import Files
from kbroker.server.broker import Broker

from ..member import POLL_SECONDS, SERVE_SECONDS, Member, call_on, find_member, on_its_loop
from ..servers.server_thread import ServerThread
from .full_disk import FillableFiles
from .interceptor import Interceptor
from .request_faults import ONCE, RequestFault, RequestFaults, checked_seconds
from .stalled_disk import DiskStall
from .zk_interceptor import ZkInterceptor


class ServerFaults:
    """Each method takes a server or its name, and raises Error for anything else."""

    def __init__(self, members: Sequence[Member], files: Files, faults: RequestFaults) -> None:
        self._members = members
        self._faults = faults
        self.disks = {each: FillableFiles(files) for each in members}
        self.stalls: dict[Member, DiskStall] = {}
        """Those of the latest runs of the servers."""
        self.interceptors: dict[Member, Interceptor] = {}
        """Those of the latest runs of the brokers."""
        self.zk_interceptors: dict[Member, ZkInterceptor] = {}

    def _thread_of(self, given: Member | str, participle: str) -> ServerThread:
        member = find_member(given, self._members)
        if member.thread is None:
            raise Error(
                f"{member.name} cannot be {participle}: create the cluster with threads=True"
            )
        return member.thread

    def pause(self, member: Member | str) -> None:
        """Suspend a member as SIGSTOP does, until `resume`. Idempotent.

        Clients can still connect, but get no replies. Raises Error if the cluster has no threads.
        """
        self._thread_of(member, "paused").pause()

    def resume(self, member: Member | str) -> None:
        """Continue a paused member. Idempotent."""
        if (thread := find_member(member, self._members).thread) is not None:
            thread.resume()

    async def isolate(self, member: Member | str) -> None:
        """Cut a member off from the other servers, until `heal`. Clients still reach it.

        Its connections to them break, and new ones time out. Needs threads, as `pause` does.
        """
        self._thread_of(member, "isolated").loop.is_isolated = True
        for each in self._members:
            if each.thread is not None:
                loop = each.thread.loop
                if each.is_paused:
                    loop.call_soon_threadsafe(loop.break_cut_connections)
                else:
                    await call_on(each, loop.break_cut_connections)

    def heal(self, member: Member | str | None = None) -> None:
        """End the isolation of a member; None means all members. Idempotent."""
        for each in self._members if member is None else [find_member(member, self._members)]:
            if each.thread is not None:
                each.thread.loop.is_isolated = False

    def fill_disk(self, member: Member | str) -> None:
        """Use up the free space of a member's disk, until `free_disk`; a restart keeps it full."""
        self.disks[find_member(member, self._members)].fill()

    def stall_disk(self, member: Member | str) -> None:
        """Let the syncs of a member hang, until `free_disk` or until it stops. Idempotent.

        The server still answers requests that need no disk. Raises Error if it is not running.
        """
        member = find_member(member, self._members)
        if not member.is_running:
            raise Error(f"{member.name} is not running: start it before you stall its disk")
        self.stalls[member].begin()

    async def free_disk(self, member: Member | str | None = None) -> None:
        """End `fill_disk` and `stall_disk` for a member; None means all members. Idempotent.

        When this returns, a running broker accepts records again.
        """
        for each in self._members if member is None else [find_member(member, self._members)]:
            if each in self.stalls:
                self.stalls[each].end()
            was_full, self.disks[each].room_bytes = self.disks[each].room_bytes is not None, None
            if was_full and each in self.interceptors and each.is_running and not each.is_paused:
                try:
                    async with asyncio.timeout(SERVE_SECONDS):
                        await on_its_loop(each, _until_it_has_room(each.broker))
                except TimeoutError:
                    raise Error(f"the disk of {each.name} is still full") from None

    async def slow_connections(
        self,
        bytes_per_second: float | None = None,
        *,
        delay: float = 0,
        client_id: str | None = None,
        broker: Member | str | None = None,
    ) -> RequestFault:
        """Put the program's open and future connections to brokers and zkservers on a slow link.

        Each connection carries at most `bytes_per_second` in each direction; None means unlimited.
        `delay` adds that many seconds to each round trip. `client_id` selects one client, and
        `broker` one broker or zkserver. The fault lasts until it is removed, and counts the
        connections. Raises ConfigError.
        """
        rate, delay = bytes_per_second, checked_seconds(delay, "delay")
        if rate is not None and not (isinstance(rate, int | float) and rate >= 1):
            raise ConfigError("bytes_per_second", rate, "must be a number, 1 or greater")
        if rate is None and not delay:
            raise ConfigError("bytes_per_second", rate, "specify a rate, a delay, or both")
        text = "slow the connections" + (f" to {rate:.0f} bytes/s" if rate else "")
        text += f" with a delay of {delay:g} s" if delay else ""
        is_zk = broker is not None and find_member(broker, self._members) in self.zk_interceptors
        api = "zk:*" if is_zk else "*"
        fault = self._faults.new("slow", text, api, None, client_id, broker, None, None, None)
        fault.keys = ()  # it hits connections, and no requests
        fault.bytes_per_second, fault.seconds = rate or math.inf, delay
        self._faults.add(fault)
        found: dict[Member, Interceptor | ZkInterceptor] = {
            **self.interceptors,
            **self.zk_interceptors,
        }
        for member, each in found.items():
            if member.thread is not None and member.is_paused:
                member.thread.loop.call_soon_threadsafe(each.slow_connections)
            elif member.is_running:
                await call_on(member, each.slow_connections)
        return fault

    async def drop_connections(
        self,
        api: str | None = None,
        *,
        topic: str | None = None,
        count: int | None = ONCE,
        client_id: str | None = None,
        broker: Member | str | None = None,
        probability: float | None = None,
        path: str | None = None,
    ) -> RequestFault:
        """Close the connections on which the next requests arrive, before these have any effect.

        Without `api`, `topic`, `count` and `probability`, the open connections close now, and the
        count of the result is their number. The `api` "zk" does that for the zkservers. See
        `fail_requests` for the arguments.
        """
        is_now = api in (None, "zk") and type(count) is type(ONCE)
        is_now &= (topic, probability, path) == (None, None, None)
        found: Mapping[Member, Interceptor | ZkInterceptor] = self.interceptors
        if api == "zk":
            api, found = "zk:*", self.zk_interceptors
        text = "drop the open connections" if is_now else f"drop the connection at {api or '*'}"
        fault = self._faults.new(
            "drop connection", text, api or "*", topic, client_id, broker, count, probability, path
        )
        if is_now:
            fault.remove()
            for member, each in found.items():
                if fault.broker in (None, member) and member.is_running and not member.is_paused:
                    fault.count += await call_on(member, each.drop_connections, client_id)
        return self._faults.add(fault)


async def _until_it_has_room(broker: Broker) -> None:
    space = broker.logs.space
    while True:
        space.check()
        if not (space.is_full or space.refusal):
            return
        await asyncio.sleep(POLL_SECONDS)
