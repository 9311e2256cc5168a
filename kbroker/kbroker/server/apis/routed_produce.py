"""The handler of Produce requests that have routes; see `network.routes`.

It takes only batches that the short check of their replica accepts. The replica appends and
acknowledges them like all others, so the responses are those of `DataApis.on_produce`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from duolog_protocol.broker.broker_messages import ProducePartitionResponse
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.kafka.produce_routes import Route, RouteTable
from duolog_protocol.kafka.stream import KafkaFrame

from ..network.routes import RoutedRequests
from ..replication.replica import Appended
from ..replication.replica_manager import ReplicaManager
from .produce_gate import ProduceGate

_Append = tuple[Route, bytes, Appended]
"""The route and the correlation id of a request, and the result of its append."""


class DelayedResponses:
    """Appends of one connection that are not acknowledged yet, each with a response of its own."""

    __slots__ = ("_appends", "_replicas", "_requests", "_responses", "_sent_count", "_table")

    def __init__(
        self,
        requests: RoutedRequests,
        table: RouteTable,
        appends: list[_Append],
        replicas: ReplicaManager,
    ) -> None:
        self._requests = requests
        self._table = table
        self._appends = appends
        self._replicas = replicas
        self._responses: list[Any] = [None] * len(appends)
        """None until the result is known. No later change affects a known result."""
        self._sent_count = 0

    def keys(self) -> list[tuple[str, int]]:
        """Return the partitions whose changes can complete the requests."""
        return [each[0][0] for each in self._appends]

    def try_complete(self, missing_code: int | None = None) -> bool:
        """Answer the requests up to the first that must wait, or give those `missing_code`."""
        replicas, table, responses = self._replicas, self._table, self._responses
        start = end = self._sent_count
        for at in range(start, len(responses)):
            if responses[at] is None:
                route, correlation_id, appended = self._appends[at]
                code = appended[0] or replicas.acknowledgement(route[0], appended, table.acks)
                if code == 0:
                    responses[at] = route.accepted(correlation_id, appended[2], *appended[4:6])
                elif (code := code or missing_code) is None:
                    continue
                else:
                    replicas.append_errors[code] += 1
                    _, message, _, _, time_ms, first, leader, _ = appended
                    result = ProducePartitionResponse(
                        *route.key, int(code), message, -1, time_ms, first, *leader
                    )
                    responses[at] = table.refused(route, correlation_id, result)
            end += end == at
        if end > start:
            self._sent_count = end
            self._requests.send(responses[start:end], end == len(responses))
        return end == len(responses)

    def on_expired(self) -> None:
        """Answer with REQUEST_TIMED_OUT for the batches that are not acknowledged yet."""
        self.try_complete(KafkaErrorCode.REQUEST_TIMED_OUT)


class RoutedProduce:
    """See `routes.RoutedHandler`."""

    def __init__(
        self,
        replicas: ReplicaManager,
        gate: ProduceGate,
        wait: Callable[[RoutedRequests, DelayedResponses, int, int], object],
    ) -> None:
        """`wait` takes the requests, their operation, and their acks and timeout."""
        self._replicas = replicas
        self._expand = gate.expand
        self._wait = wait

    def append(
        self, table: RouteTable, frames: Sequence[KafkaFrame], may_answer: bool
    ) -> tuple[list[Piece], list[_Append]]:
        """See `routes.RoutedHandler`."""
        replicas, acks = self._replicas, table.acks
        responses: list[Piece] = []
        appends: list[_Append] = []
        for frame in frames:
            if (found := table.match(frame)) is None:
                break
            route, correlation_id, batch = found
            if (appended := replicas.append_usual(route[0], batch, acks, self._expand)) is None:
                break
            failure, _, offset, _, time_ms, start, _, _ = appended
            if (
                may_answer
                and not failure
                and replicas.acknowledgement(route[0], appended, acks) == 0
            ):
                responses.append(route.accepted(correlation_id, offset, time_ms, start))
            else:
                may_answer = False
                appends.append((route, correlation_id, appended))
        return responses, appends

    def wait(self, requests: RoutedRequests, table: RouteTable, appends: list[_Append]) -> None:
        """See `routes.RoutedHandler`."""
        operation = DelayedResponses(requests, table, appends, self._replicas)
        self._wait(requests, operation, table.acks, table.timeout_ms)
