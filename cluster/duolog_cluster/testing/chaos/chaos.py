"""Chaos mode: injects into a test the faults that clients meet in a healthy production cluster.

Examples are leader changes, lost responses and rebalances. Each is triggered by a request of the
tested program, so it occurs while that program has work in progress.

This module switches chaos mode on and off. It passes each request to one of the modules that inject
the faults: `producers`, `consumers`, `starts` (for clients that are starting) or `zookeeper`. The
module `plan` selects the faults from a random seed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker import transaction_messages as txn
from duolog_protocol.broker.broker_messages import (
    CREATE_TOPICS,
    FETCH,
    LIST_OFFSETS,
    METADATA,
    PRODUCE,
)
from duolog_protocol.broker.group_messages import OFFSET_COMMIT, OFFSET_FETCH
from duolog_runtime.clocks import RealClock
from duolog_runtime.logs import RecordingLogger

from ..faults.exchange import Exchange
from ..faults.zk_interceptor import ZkExchange
from ..observation.findings import Findings
from ..observation.members import ObservedConsumers
from ..servers.workers import Workers
from .brokers import BrokerChaos
from .client_bugs import ClientBugs
from .consumers import ConsumerChaos
from .context import ChaosContext
from .crashes import Crashes
from .effects import EffectWatcher
from .evidence import Effects
from .plan import Injected, Plan
from .producers import ProducerChaos
from .starts import StartChaos
from .target import ChaosTarget
from .zookeeper import ZkChaos

_TRANSACTION_MOMENTS: Final = {
    txn.ADD_PARTITIONS_TO_TXN.key: "add-partitions",
    txn.END_TXN.key: "end-transaction",
}


class Chaos:
    """Chaos mode of one cluster.

    Its hooks run on the threads of the servers.
    """

    def __init__(
        self, cluster: ChaosTarget, findings: Findings, members: ObservedConsumers, workers: Workers
    ) -> None:
        logs = [each.log for each in (*cluster.brokers, *cluster.zk_servers)]
        self._context = context = ChaosContext(logs[0] if logs else RecordingLogger())
        crashes = Crashes(context, cluster, workers, members)
        self._client_bugs = ClientBugs(context, members)
        self._brokers = BrokerChaos(context, cluster, findings, self._client_bugs)
        self._producers = ProducerChaos(context, cluster, self._brokers, crashes, findings)
        self._consumers = ConsumerChaos(context, self._brokers, crashes, members, findings)
        self._zk = ZkChaos(context, cluster, crashes)
        self._starts = StartChaos(context, members)
        self._members, self._findings = members, findings
        self._watcher: EffectWatcher | None = None

    def set_chaos(
        self,
        seed: int | None,
        *,
        kinds: str | Iterable[str] | None = None,
        budget: int | None = None,
        only: str | Iterable[str] | None = None,
        on_fault: Callable[[Injected], None] | None = None,
    ) -> None:
        """Start chaos with a seed and count requests from 1 again; None ends it.

        `kinds` is a list such as `+tombstone,-stall`. `budget` is the maximum number of faults.
        `only` has names from `chaos_log`, and replaces the faults of the seed. `on_fault` is called
        on a thread of the servers. Raises ConfigError.
        """
        context, plan = self._context, None
        if seed is not None:
            now_ms = RealClock().now_ms
            plan = Plan(seed, now_ms, kinds=kinds, budget=budget, only=only, on_fault=on_fault)
            self._findings.on_seed()
            self._watcher = EffectWatcher(plan, self._members, self._findings.counts)
        context.plan, context.is_paused, context.term = plan, False, context.term + 1

    async def pause_chaos(self) -> None:
        """End the faults in progress, and inject none until `resume_chaos`. Idempotent."""
        self.suspend()
        await self.settle()

    async def run_undisturbed(self, work: Callable[[], Awaitable[None]]) -> None:
        """Inject no fault during `work`. An earlier `pause_chaos` stays in effect."""
        was_paused = self._context.is_paused
        try:
            await self.pause_chaos()
            await work()
        finally:
            self._context.is_paused = was_paused

    def suspend(self) -> None:
        """Like `pause_chaos`, without waiting for restarts and moves."""
        self._context.is_paused = True
        self._context.term += 1

    def effects(self) -> Effects:
        """Return what has become of the records since the last seed was set."""
        return Effects() if self._watcher is None else self._watcher.effects()

    def resume_chaos(self) -> None:
        """Continue with the seed and the counts from before `pause_chaos`. Idempotent."""
        self._context.is_paused = False

    def chaos_seed(self) -> int | None:
        """Return the present seed; None without chaos."""
        return None if (plan := self._context.plan) is None else plan.seed

    def chaos_log(self) -> list[Injected]:
        """Return the faults that chaos has injected with the present seed."""
        return [] if (plan := self._context.plan) is None else list(plan.injected)

    def chaos_faults(self) -> list[str]:
        """Return the texts of `chaos_log`."""
        return [each.text for each in self.chaos_log()]

    def start(self) -> None:
        """Take the running event loop for the actions on the cluster."""
        self._context.loop = asyncio.get_running_loop()

    async def settle(self) -> None:
        """Wait for the restarts and moves in progress, unless the caller is one of them."""
        await self._context.settle()

    def on_request(self, exchange: Exchange) -> None:
        """Inject the fault of a request to a broker, if it has one."""
        if self._watcher is None:
            return
        if self._context.active_plan is None:
            self._watcher.on_spared_request(exchange)
            return
        if not self._brokers.is_away(exchange):
            self._client_bugs.on_request(exchange)
            self._inject(exchange)
        self._watcher.on_request(exchange)

    def _inject(self, exchange: Exchange) -> None:
        key = exchange.key
        if key == PRODUCE.key:
            self._producers.on_produce(exchange)
        elif key == FETCH.key:
            exchange.on_answer.insert(0, self._consumers.on_fetched)
        elif key in (OFFSET_COMMIT.key, txn.TXN_OFFSET_COMMIT.key):
            self._consumers.on_commit(exchange)
        elif key == METADATA.key:
            self._starts.on_metadata(exchange)
        elif key == CREATE_TOPICS.key:
            exchange.on_answer.append(self._starts.on_topics_created)
        elif key == LIST_OFFSETS.key:
            self._starts.on_list_offsets(exchange)
        elif key == OFFSET_FETCH.key:
            self._starts.on_offset_fetch(exchange)
        elif key in _TRANSACTION_MOMENTS:
            self._producers.on_transaction(exchange, _TRANSACTION_MOMENTS[key])
        elif key == share.SHARE_FETCH.key:
            exchange.on_answer.insert(0, self._on_share_fetched)
        elif key == share.SHARE_ACKNOWLEDGE.key:
            self._brokers.disturb(exchange, "share-acknowledge", exchange.message.group_id, None)
        else:
            self._consumers.on_membership(exchange)

    def on_input(self, exchange: Exchange) -> None:
        """Add records and markers around those of `Cluster.produce`."""
        if self._context.active_plan is not None:
            self._producers.add_data(exchange)

    def on_zk_request(self, exchange: ZkExchange) -> None:
        """Inject the fault of a request to a zkserver, if it has one."""
        if self._context.active_plan is not None and self._watcher is not None:
            self._watcher.requests_count += 1
            self._zk.on_request(exchange)

    def _on_share_fetched(self, exchange: Exchange) -> None:
        if any(each.acquired for topic in exchange.response.topics for each in topic.partitions):
            self._brokers.disturb(exchange, "share-fetch", exchange.message.group_id, None)
