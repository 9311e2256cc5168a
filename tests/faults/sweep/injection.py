"""Counts the requests of a program, and injects the fault of its case at the chosen one."""

import asyncio
import re
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from duolog import Error, TopicPartition
from duolog_cluster.testing.faults.exchange import Exchange, SeenRequest
from duolog_cluster.testing.faults.request_faults import RequestFault
from duolog_cluster.testing.member import Member
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.kafka.codec import refusal

from .faults import RESTARTS, WITH_TOPIC_ERRORS, Fault, is_position
from .outcomes import Harm, Violation
from .stage import Run, Stage

_MAX_FAULT_SECONDS: Final = 30
"""Time after which clients rightly give up on requests and transactions."""
_RECENT_SECONDS: Final = 5
"""Longer than a fetch waits, and than the clients' backoffs."""


class Case(NamedTuple):
    position: str
    """Such as producer.Produce#2."""
    fault: Fault

    def __str__(self) -> str:
        return f"{self.position} {self.fault}"


class Injector:
    """Watches the requests of one run."""

    def __init__(
        self,
        stage: Stage,
        run: Run,
        case: Case | None,
        restart: Callable[[Member], Awaitable[bool]],
    ) -> None:
        self._stage = stage
        self._run = run
        self._case = case
        self._restart = restart
        self._counts: Counter[str] = Counter()
        self._refusal: RequestFault | None = None
        self._action: asyncio.Task[None] | None = None
        self._open: dict[str, tuple[float, Exchange]] = {}
        """The unanswered requests with their times, by position."""
        self._last_errors: dict[str, tuple[float, list[str]]] = {}
        """Time and errors of the last response, by API."""
        self._epochs = {server: self._epochs_of(server) for server in ("output", "transaction")}
        run.find_obstacles = self._obstacles
        self.positions: dict[str, SeenRequest] = {}
        self.has_hit = False
        self.was_too_slow = False

    def on_request(self, exchange: Exchange) -> None:
        """Record a request, and inject the fault if this is its position."""
        request = exchange.seen
        kind = f"{request.client_id.rpartition('.')[2]}.{request.api}"
        self._counts[kind] += 1
        position = f"{kind}#{self._counts[kind]}"
        if is_position(request.api, self._counts[kind]):
            self.positions[position] = request
            self._run.note_progress()

        remark = ", which is not the leader" if self._asks_follower(exchange) else ""
        self._run.note(f"{position} at {request.broker}{remark}")
        if self._case is not None and position == self._case.position:
            self._run.note(f"fault: {self._case.fault}")
            self._inject(exchange, self._case.fault)
        self._trace_answer(position, exchange)

    def note(self, text: str) -> None:
        """Add a line to the trace of the run."""
        self._run.note(text)

    async def finish(self) -> list[Violation]:
        """Wait for the end of the fault. Returns a violation if the cluster has failed at it."""
        if self._refusal is not None:
            self.has_hit = self._refusal.count > 0
            self._refusal.remove()
        if self._action is not None:
            try:
                await self._action
            except (Error, TimeoutError) as error:
                return [Violation(Harm.FAILED, f"the fault has not ended: {error!r}")]
        return []

    def _obstacles(self) -> set[str]:
        """Return the APIs whose requests are overdue or keep failing, as `API:PROBLEM`."""
        recent_s = time.monotonic() - _RECENT_SECONDS
        obstacles = {
            f"{exchange.seen.api}:unanswered"
            for time_s, exchange in self._open.values()
            if time_s < recent_s and not exchange.connection.link.closed
        }
        for api, (time_s, errors) in self._last_errors.items():
            if time_s >= recent_s:
                obstacles.update(f"{api}:{error}" for error in errors)
        return obstacles

    def _epochs_of(self, server: str) -> list[int]:
        """Return the newest leader epochs of the partitions that `server` names."""
        images = self._stage.cluster.images()
        states = [
            [image.partition(*key) for image in images] for key in self._partitions_of(server)
        ]
        return [max((each.leader_epoch for each in known if each), default=0) for known in states]

    def _note_new_leaders(self) -> None:
        """Trace the moves since the last call, including those of the periodic election."""
        for server, before in self._epochs.items():
            self._epochs[server] = self._epochs_of(server)
            if self._epochs[server] != before:
                self._run.note(f"new leader of {server}")

    def _asks_follower(self, exchange: Exchange) -> bool:
        if exchange.seen.api != "ListOffsets":
            return False
        source = exchange.broker.broker.control.image.partition(self._run.source, 0)
        return source is None or source.leader_id != exchange.broker.broker_id

    def _ignores_open_transaction(self, exchange: Exchange) -> bool:
        """Return whether an OffsetFetch would have failed if it had asked for stable offsets."""
        if exchange.seen.api != "OffsetFetch" or exchange.message.require_stable:
            return False
        coordinator = exchange.broker.broker.groups.find(self._run.name)
        if isinstance(coordinator, KafkaErrorCode):
            return False
        stable = coordinator.fetch_offsets(exchange.message.groups[0], require_stable=True)
        return any(partition.error_code for partition in stable.partitions)

    def _trace_answer(self, position: str, exchange: Exchange) -> None:
        def note_errors(codes: Iterable[int | str]) -> None:
            names = [KafkaErrorCode(int(code)).name for code in codes]
            self._open.pop(position, None)
            if names:
                self._note_new_leaders()
            self._last_errors[exchange.seen.api] = time.monotonic(), names
            self._run.note(f"    {position} answered {' '.join(names) or 'OK'}")

        def on_answer(_: Exchange) -> None:
            note_errors(re.findall(r"error_code=(?:<.*?: )?(-?[1-9]\d*)", repr(exchange.response)))
            if self._ignores_open_transaction(exchange):
                self._run.note(f"    {position} ignores the offsets of an open transaction")

        def refuse(code: int, text: str) -> None:
            note_errors([code])
            Exchange.refuse(exchange, code, text)

        self._open[position] = time.monotonic(), exchange
        exchange.on_answer.append(on_answer)
        exchange.refuse = refuse  # a refusal of the whole request has no hook

    def _inject(self, exchange: Exchange, fault: Fault) -> None:
        self.has_hit = True
        match fault.kind:
            case "refuse":
                self._refuse(exchange.seen, fault.detail)
            case "fail-after":
                exchange.on_answer.append(partial(replace_response, KafkaErrorCode[fault.detail]))
            case "disconnect":
                exchange.connection.link.close()
            case "disconnect-after":
                exchange.is_dropped = True
            case "move-after" | "kill-after":
                exchange.is_dropped = True
                exchange.on_answer.append(partial(self._start_action, fault))
                exchange.may_answer = self._has_acted
            case _:
                self._start_action(fault, exchange)
                exchange.may_start = self._has_acted

    def _refuse(self, request: SeenRequest, error: str) -> None:
        is_of_topic = request.api in WITH_TOPIC_ERRORS or error == "UNSTABLE_OFFSET_COMMIT"
        topic = next(iter(request.topics), self._run.source) if is_of_topic else None
        self._refusal = self._stage.cluster.fail_requests(
            request.api, error, client_id=request.client_id, topic=topic
        )

    def _has_acted(self) -> bool:
        # The program cannot hang while the sweep holds its request.
        self._run.note_progress()
        return self._action is None or self._action.done()

    def _start_action(self, fault: Fault, exchange: Exchange) -> None:
        self._action = asyncio.create_task(self._act(fault, exchange.broker))

    async def _act(self, fault: Fault, broker: Member) -> None:
        cluster = self._stage.cluster
        started_s = time.monotonic()
        if fault.kind in RESTARTS:
            self.has_hit = await self._restart(broker)
        elif fault.detail:
            await self._stage.move_leaders(self._partitions_of(fault.detail))
        else:
            change_group = cluster.evict if fault.kind == "evict" else cluster.rebalance
            try:
                await change_group(self._run.name)
            except Error:  # the group has no member at this moment
                self.has_hit = False
        self._run.note("the fault is over")
        self.was_too_slow = time.monotonic() - started_s > _MAX_FAULT_SECONDS

    def _partitions_of(self, server: str) -> list[TopicPartition]:
        if server == "output":
            return self._run.output.partitions
        if server == "source":
            return [TopicPartition(self._run.source, 0)]
        topic = "__consumer_offsets" if server == "group" else "__transaction_state"
        return [TopicPartition(topic, self._stage.coordinator_partition(self._run.name))]


def replace_response(code: KafkaErrorCode, exchange: Exchange) -> None:
    """Answer a request with an error, although it has taken effect."""
    if exchange.seen.api == "InitProducerId":  # its native response has no field for an error
        exchange._send = partial(exchange._request.refuse, code, "")
    else:
        exchange.response = refusal(exchange.key, exchange.message, code, "")
