"""The faults that chaos mode can inject into any request to a broker.

They close the request's connection, lose or delay its response, move the partition's leader, or
restart the broker.
"""

from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Final

from duolog_protocol.broker.broker_messages import FETCH, PRODUCE
from duolog_protocol.error_codes import KafkaErrorCode

from ..faults.exchange import Exchange, Partition
from ..observation.findings import Findings
from .client_bugs import ClientBugs, is_of_transaction
from .context import ChaosContext, now_s
from .target import ChaosTarget

SLOW_SECONDS: Final = 2.0
_SLOW_FETCH_SECONDS: Final = 3.5
"""Longer than the usual timeouts of a poll, which are 1, 2 or 3 s."""
_OUTAGE_SECONDS: Final = 5.0
_ACTION_SECONDS: Final = 10.0
_REFUSAL_SECONDS: Final = 0.05
"""Time for which a broker acts as a former leader: requests in flight must not overtake a retry."""


class BrokerChaos:
    """Selects the fault of a request, and injects it if it is one of this module."""

    def __init__(
        self, context: ChaosContext, cluster: ChaosTarget, findings: Findings, bugs: ClientBugs
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._findings = findings
        self._bugs = bugs
        self._is_back: Callable[[], bool] = lambda: True

    def is_away(self, exchange: Exchange, topic: str | None = None) -> bool:
        """Close the connection during an outage. The records of a `topic` can begin one."""
        if topic and self._is_back():
            subject = f"{topic} ({exchange.seen.api})"
            if self._context.inject(exchange, "outage", subject, {"outage"}):
                self._is_back = self._context.after(_OUTAGE_SECONDS)
        if self._is_back():
            return False
        self._findings.excuse_members()
        exchange.connection.link.close()
        return True

    def may_disconnect(self, exchange: Exchange) -> bool:
        """Return whether a fault may close the connection of a request."""
        if not is_of_transaction(exchange):
            return True

        # When its only broker disconnects, librdkafka bootstraps again, and its next
        # `send_offsets_to_transaction` never ends. aiokafka fails if it was looking up a
        # coordinator on that connection.
        return len(self._cluster.brokers) > 1 and not self._bugs.is_aiokafka(exchange.connection)

    def disturb(
        self,
        exchange: Exchange,
        moment: str,
        subject: str,
        partition: Partition | None,
        others: Collection[str] = (),
        *,
        keeps_coordinator: bool = False,
    ) -> str | None:
        """Return the kind of the request's fault. The caller injects those in `others`.

        `partition` is the one whose leader serves the request. With `keeps_coordinator`, the
        request neither fails nor loses its connection.
        """
        is_fetch = exchange.response is not None
        possible = {*others}
        if exchange.has_response:
            possible.add("slow")
        if self.may_disconnect(exchange):
            possible |= {"lost-response"} if exchange.has_response else set()
            possible |= set() if is_fetch else {"lost-connection"}
        brokers = self._cluster.brokers
        if all(each.is_serving for each in brokers) and not self._context.is_acting:
            # A restart of the only broker would be an outage.
            if len(brokers) > 1 and self._bugs.may_restart:
                possible.add("restart")
            if partition is not None and (not is_fetch or is_replicated(exchange, partition)):
                possible.add("leader-move")
        if keeps_coordinator:
            possible &= {*others, "slow"}
        kind = self._context.inject(exchange, moment, subject, possible)
        if kind == "slow":
            exchange.may_answer = self._context.after(
                _SLOW_FETCH_SECONDS if is_fetch else SLOW_SECONDS
            )
        elif kind == "leader-move":
            assert partition is not None
            self._move(exchange, partition)
        elif kind == "lost-response" or (kind == "restart" and is_fetch):
            exchange.is_dropped = True
        elif kind in ("lost-connection", "restart"):
            exchange.connection.link.close()
        if kind == "restart":
            self._restart(exchange)
        if kind is not None:
            self._findings.excuse_members()
        return kind

    def move_leader(self, partition: Partition) -> Future[None]:
        """Make another replica the leader."""

        async def move() -> None:
            await self._cluster.move_leader(*partition, timeout=_ACTION_SECONDS)
            self._findings.excuse_members()

        return self._context.act(move)

    def _move(self, exchange: Exchange, partition: Partition) -> None:
        if exchange.key not in (PRODUCE.key, FETCH.key):
            # After a real move, kafkajs retries each commit at the former coordinator for 10 s.
            exchange.fail(KafkaErrorCode.NOT_COORDINATOR)
        elif not is_replicated(exchange, partition):  # give the answer of a former leader
            exchange.connection.refuses_until = now_s() + _REFUSAL_SECONDS
            exchange.fail(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
        elif exchange.key == FETCH.key:
            exchange.may_answer = self.move_leader(partition).done
        else:
            exchange.may_start = self.move_leader(partition).done

    def _restart(self, exchange: Exchange) -> None:
        cluster, broker = self._cluster, exchange.broker

        async def restart() -> None:
            if all(each.is_serving for each in cluster.brokers):
                await cluster.restart(broker)
                self._findings.excuse_members()
                for topic in cluster.images()[0].topics:
                    await cluster.wait_isr(topic, timeout=_ACTION_SECONDS)

        self._context.act(restart)


def is_replicated(exchange: Exchange, partition: Partition) -> bool:
    """Return whether a partition has a replica in sync beside its leader."""
    state = exchange.broker.control.image.partition(*partition)
    return state is not None and len(state.isr) > 1
