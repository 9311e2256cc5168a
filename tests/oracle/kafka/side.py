"""Run a program on one broker, so that its responses do not depend on timing.

Kafka answers some requests before they have their whole effect. The run then asks the broker until
the effect is visible. These additional requests are neither compared nor counted.
"""

import asyncio
import random
import secrets
import time
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from duolog_protocol.error_codes import KafkaErrorCode as Code
from tests.harness.waits import wait

from . import share_responses
from .batches import HEADER, Header
from .draft import assigned_topic
from .normal import Normalizer
from .readers import read
from .servers import ADMIN, BROKER_ID, USER_PREFIXES
from .steps import READ, START, STOP, Step
from .wire import Link, request_of

ANSWER_SECONDS = 90
UNTIL_SECONDS = 20
CHANGES_METADATA = {
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "AlterConfigs",
    "CreateAcls",
    "IncrementalAlterConfigs",
    "DeleteAcls",
    "AlterClientQuotas",
    "AlterUserScramCredentials",
}
MOVES_REPLICAS = {"AlterPartitionReassignments", "ElectLeaders", "UnregisterBroker"}
MAY_WAIT = {"JoinGroup", "SyncGroup"}
TOPIC = 2


def _new_prefix() -> str:
    return f"run{secrets.token_hex(5)}-"


async def repeat(
    ask: Callable[[], Awaitable], is_done: Callable[[Any], bool], seconds: float = UNTIL_SECONDS
) -> Any:
    """Return the first response that satisfies `is_done`, or the last one after `seconds`."""
    pause, deadline = 0.002, time.monotonic() + seconds
    while True:
        is_last = time.monotonic() > deadline
        response = await ask()
        if is_last or isinstance(response, str) or is_done(response):
            return response
        await wait(pause)
        pause = min(pause * 2, 0.2)


async def wait_for(
    ask: Callable[[], Awaitable], is_done: Callable[[Any], bool], seconds: float = UNTIL_SECONDS
) -> None:
    """Repeat a request of a set-up, and fail unless a response satisfies `is_done` in time."""
    response = await repeat(ask, is_done, seconds)
    if isinstance(response, str) or not is_done(response):
        raise AssertionError(f"the set-up did not succeed within {seconds} s: {response}")


class Side:
    """A broker on which programs run concurrently."""

    def __init__(self, port: int, *, is_kafka: bool, is_secure: bool) -> None:
        self.port, self.is_kafka, self.is_secure = port, is_kafka, is_secure
        self.ports = {BROKER_ID: port}
        self._lagging_links: list[Link] = []
        """Connections to the brokers that apply a change of metadata after its response."""
        self.user_prefixes = deque(random.sample(USER_PREFIXES, len(USER_PREFIXES)))
        self._name = _new_prefix()
        self._mark = 0
        self._marking = asyncio.Lock()

    async def connect(self, user: str = "", broker_id: int = BROKER_ID) -> Link:
        return await Link.open(self.ports[broker_id], (user or ADMIN) if self.is_secure else None)

    def broker_for(self, api: str) -> int:
        """Return the id of the broker that serves an API."""
        return BROKER_ID

    async def operate(self, step: Step) -> None:
        """Stop or start a broker, and wait until the others have reacted."""
        raise ValueError(f"{step} needs a cluster")

    async def replicate(self, prefix: str) -> None:
        """Wait until exactly the running replicas are in sync, in the topics with this prefix."""

    async def _create_own_topic(self) -> None:
        topics = [assigned_topic(self._name, [sorted(self.ports)])]
        response = await self._link.ask("CreateTopics", 4, topics=topics, timeout_ms=60_000)
        assert not response.topics[0].error_code, response

    async def prepare(self) -> None:
        """Wait until the coordinators serve."""
        self._link = link = await self.connect()
        self._lagging_links = [link] if self.is_kafka else []
        await self._create_own_topic()
        ids = {"transactional_id": self._name, "transaction_timeout_ms": 1000}
        for ask in (
            partial(link.ask, "FindCoordinator", 1, key=self._name, key_type=0),
            partial(link.ask, "FindCoordinator", 1, key=self._name, key_type=1),
            partial(link.ask, "InitProducerId", 1, **ids),
            partial(self.commit, link),
        ):
            await wait_for(ask, lambda response: not response.error_code, ANSWER_SECONDS)

    def close(self) -> None:
        self._link.close()

    async def largest_versions(self) -> dict[int, int]:
        """Return the largest version that the broker serves, by API key."""
        response = await self._link.ask("ApiVersions", 0)
        return {each.api_key: each.max_version for each in response.api_keys}

    async def commit(self, link: Link) -> Any:
        """Commit an offset. The coordinator has then stored all its earlier records."""
        topics = [{"name": self._name, "partitions": [{"partition_index": 0}]}]
        response = await link.ask("OffsetCommit", 2, group_id=self._name, topics=topics)
        return response.topics[0].partitions[0]

    async def apply_metadata(self) -> None:
        """Wait until each broker has applied all changes that the controller has acknowledged.

        The broker shows a change before it applies the change, and applies it before it shows the
        next one. So this method waits for two new changes, which all callers share.
        """
        wanted = self._mark + 2 + self._marking.locked()
        while self._lagging_links and self._mark < wanted:
            async with self._marking:
                if self._mark < wanted:
                    await self._show(str(self._mark + 1))
                    self._mark += 1

    async def _show(self, value: str) -> None:
        topic = {"resource_type": TOPIC, "resource_name": self._name}
        change = topic | {"configs": [{"name": "retention.bytes", "value": value}]}
        await self._link.ask("IncrementalAlterConfigs", 0, resources=[change])
        wanted = topic | {"configuration_keys": ["retention.bytes"]}
        for link in self._lagging_links:
            await repeat(
                partial(link.ask, "DescribeConfigs", 1, resources=[wanted]),
                lambda response: [each.value for each in response.results[0].configs] == [value],
            )

    async def run(self, steps: list[Step], pause: float = 0) -> list[dict]:
        """Return a result for each step. `pause`: seconds between steps."""
        user_prefix = self.user_prefixes.popleft()
        try:
            return await _Run(self, steps, user_prefix).results(pause)
        finally:
            self.user_prefixes.append(user_prefix)


class _Run:
    def __init__(self, side: Side, steps: list[Step], user_prefix: str) -> None:
        self._side, self._steps = side, steps
        self._prefix, self._user_prefix = _new_prefix(), user_prefix
        self._normal = Normalizer(self._prefix, user_prefix, is_cluster=len(side.ports) > 1)
        self._memory: dict[Any, Any] = {"prefix": self._prefix}
        self._results = [{"outcome": "not sent", "at": at} for at in range(len(steps))]
        self._links: dict[tuple[int, str, str], Link] = {}
        self._pipeline: list[tuple[int, Any, asyncio.Future]] = []
        self._waiting: dict[str, tuple[int, Any, asyncio.Future]] = {}
        """The unanswered JoinGroup or SyncGroup of each member."""

    async def results(self, pause: float) -> list[dict]:
        try:
            for at, step in enumerate(self._steps):
                if step.api in (STOP, START):
                    await self._side.operate(step)
                    continue
                try:
                    async with asyncio.timeout(ANSWER_SECONDS):
                        await self._take(at, step)
                except TimeoutError:
                    self._results[at] = {"outcome": "no response", "at": at}
                    return self._results
                if pause and not step.is_pipelined:
                    await wait(pause)
            async with asyncio.timeout(ANSWER_SECONDS):
                await self._drain()
                await self._clean_up()
        finally:
            for link in self._links.values():
                link.close()
        return self._results

    def _resolve(self, value: Any) -> Any:
        if type(value) is str:
            return value.replace("@", self._prefix).replace("%", self._user_prefix)
        return value.resolve(self._memory) if hasattr(value, "resolve") else value

    async def _link(
        self, api: str, user: str = "", purpose: str = "", broker_id: int | None = None
    ) -> Link:
        broker_id = broker_id or self._side.broker_for(api)
        key = broker_id, user, purpose
        link = self._links.get(key)
        if link is None or link.is_closed:
            link = self._links[key] = await self._side.connect(self._resolve(user), broker_id)
        return link

    async def _ask(self, api: str, version: int, /, **fields: Any) -> Any:
        return await (await self._link(api)).ask(api, version, **fields)

    async def _take(self, at: int, step: Step) -> None:
        if self._pipeline and not (step.is_pipelined and step.user == self._steps[at - 1].user):
            await self._drain()
        if step.api == READ:
            fields = {name: self._resolve(each) for name, each in step.fields.items()}
            self._results[at] |= await asyncio.to_thread(read, self._side.port, **fields)
            return
        request = request_of(step.api, step.version, step.fields, self._resolve)
        if step.api in MAY_WAIT and not step.until:
            await self._begin_wait(at, step, request)
        else:
            purpose = step.actor if step.actor == "session" else ""
            if step.api in share_responses.SESSION_APIS:  # an error with acks=0 must not end these
                purpose = "shares"
            purpose = str(at) if step.is_first else purpose
            link = await self._link(step.api, step.user, purpose, step.broker_id)
            send = partial(link.send, request, step.actor)
            if step.is_pipelined:
                self._pipeline.append((at, request, send()))
                return
            response = await repeat(send, step.until or partial(self._is_final, step, request))
            self._record(at, request, response, at)
        await self._settle(at, step, request)

    def _is_final(self, step: Step, request: Any, response: Any) -> bool:
        """Return false for Kafka's answers in the guide's row "Requests that must wait"."""
        if step.api == "Metadata" and request.allow_auto_topic_creation:
            later = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.LEADER_NOT_AVAILABLE)
            if any(each.error_code in later for each in response.topics):
                self._memory["is_creating"] = True
                return False
        if not self._side.is_kafka:
            return True
        if step.api == "InitProducerId":
            later = (Code.CONCURRENT_TRANSACTIONS, Code.COORDINATOR_LOAD_IN_PROGRESS)
            return response.error_code not in later
        if step.api in ("CreateTopics", "DeleteTopics"):
            # The controller drops a request that is still in its queue at the timeout.
            topics = response.topics if step.api == "CreateTopics" else response.responses
            return all(each.error_code != Code.REQUEST_TIMED_OUT for each in topics)
        return True

    async def _drain(self) -> None:
        for at, request, response in self._pipeline:
            self._record(at, request, await response, at)
        self._pipeline.clear()

    async def _begin_wait(self, at: int, step: Step, request: Any) -> None:
        if step.actor in self._waiting:
            return
        link = await self._link(step.api, step.user, step.actor)
        is_alone = False
        if step.api == "JoinGroup":
            described = await self._ask("DescribeGroups", 0, groups=[request.group_id])
            is_alone = described.groups[0].group_state in ("Empty", "Dead")
        response = link.send(request, step.actor)
        self._waiting[step.actor] = at, request, response
        self._results[at] = {"outcome": "waiting", "at": len(self._steps)}
        if is_alone:  # a timer ends this wait, not another request
            await response

    async def _settle(self, at: int, step: Step, request: Any) -> None:
        if self._memory.pop("is_creating", False) or (
            step.api in CHANGES_METADATA and not step.fields.get("validate_only")
        ):
            await self._side.apply_metadata()
            if step.api == "DeleteTopics":
                await self._side.commit(await self._link("OffsetCommit"))
        elif step.api in MOVES_REPLICAS or (step.api == "FindCoordinator" and step.until):
            await self._side.replicate(self._prefix)
        elif step.api == "EndTxn" and self._results[at].get("error_code") == 0:
            ids = [request.transactional_id]
            await repeat(
                partial(self._ask, "DescribeTransactions", 0, transactional_ids=ids),
                lambda response: "Prepare" not in response.transaction_states[0].transaction_state,
            )
        elif step.api in share_responses.SESSION_APIS and self._side.is_kafka:
            if step.actor == "keeper" or request.share_session_epoch == -1:
                # This read follows the load of a partition, and the release of a session's records.
                wanted = [{"group_id": self._resolve("@q"), "topics": None}]
                for _ in range(2):
                    await self._ask("DescribeShareGroupOffsets", 0, groups=wanted)
        elif step.api in MAY_WAIT or step.api == "LeaveGroup":
            # The broker needs a turn to accept a connection, to read, to store and to answer.
            for turn in range(4):
                responses = [each for *_, each in self._waiting.values() if not each.done()]
                if responses and not turn:  # most responses need no further request
                    _, responses = await asyncio.wait(responses, timeout=0.02)
                if responses:
                    await self._side.commit(await self._link("OffsetCommit"))
            for actor, (sent_at, sent, response) in list(self._waiting.items()):
                if response.done():
                    del self._waiting[actor]
                    self._record(sent_at, sent, response.result(), at)

    def _record(self, sent_at: int, request: Any, response: Any, at: int) -> None:
        step = self._steps[sent_at]
        result = self._results[sent_at] = {"outcome": "answered", "at": at}
        if isinstance(response, str):
            result["outcome"] = response
        elif request.expect_response():
            self._learn(step, request, response)
            if step.view:
                result |= step.view(response)
            elif step.is_compared:
                result |= self._normal(step.api, response, response.API_VERSION)
                if step.api == "Fetch" and step.version < 4:
                    self._mark_skipped(request, result["responses"])
                elif step.api == "ShareFetch":
                    share_responses.normalize_fetch(result)
            elif step.until and not step.until(response):
                result["outcome"] = "condition never true"

    def _mark_skipped(self, request: Any, results: dict) -> None:
        for topic in request.topics:
            for each in topic.partitions:
                found = results.get(f"{self._normal.text(topic.topic)} {each.partition}", {})
                for offset, message in (found.get("records") or {}).items():
                    message["is_before_fetch_offset"] = offset < each.fetch_offset

    def _learn(self, step: Step, request: Any, response: Any) -> None:
        memory, actor, ids = self._memory, step.actor, self._normal.ids
        share_responses.learn(memory, step, request, response)
        match step.api:
            case "Metadata" if step.version >= 10:
                for topic in response.topics:
                    if not topic.error_code:
                        name = ids[topic.topic_id] = self._normal.text(topic.name)
                        memory["topic_id", name] = topic.topic_id
            case "InitProducerId" | "EndTxn" if (
                getattr(response, "producer_id", -1) >= 0 and not response.error_code
            ):
                count = sum(type(each) is int for each in ids)
                ids.setdefault(response.producer_id, f"producer {count}")
                memory["producer_id", actor] = response.producer_id
                memory["producer_epoch", actor] = response.producer_epoch
            case "JoinGroup" if response.error_code in (0, Code.MEMBER_ID_REQUIRED):
                memory["member_id", actor] = response.member_id
                memory["generation", actor] = response.generation_id
            case "ConsumerGroupHeartbeat" if not response.error_code and response.member_epoch > 0:
                memory["member_id", actor] = response.member_id
                memory["generation", actor] = response.member_epoch
            case "JoinGroup" if response.error_code == Code.UNKNOWN_MEMBER_ID:
                if memory.get(("member_id", actor)) == request.member_id:
                    del memory["member_id", actor]
            case "Fetch" if response.session_id:
                memory["session_id", actor] = response.session_id
                memory["session_epoch", actor] = request.session_epoch + 1
            case "Produce":
                self._learn_offsets(request, response)

    def _learn_offsets(self, request: Any, response: Any) -> None:
        name_of = self._normal.topic
        sent = {
            (name_of(t), p.index): p.records for t in request.topic_data for p in t.partition_data
        }
        for topic in response.responses:
            for each in topic.partition_responses:
                if each.error_code:
                    continue
                partition, count = (name_of(topic), each.index), 1
                records = sent[partition]
                if request.API_VERSION >= 3 and len(records) >= HEADER.size:
                    header = Header(*HEADER.unpack_from(records))
                    key, count = (
                        (header.producer_id, header.producer_epoch, partition),
                        header.count,
                    )
                    self._raise(key, header.base_sequence + count)
                self._raise(("end", partition), each.base_offset + count)

    def _raise(self, key: Any, value: int) -> None:
        self._memory[key] = max(self._memory.get(key, 0), value)

    async def _clean_up(self) -> None:
        """Delete what the program has created, so that lists of the whole broker stay short."""
        listed = (await self._ask("ListGroups", 0)).groups
        groups = [each.group_id for each in listed if self._prefix in each.group_id]
        for group in (await self._ask("DescribeGroups", 0, groups=groups)).groups:
            for each in group.members:
                await self._ask("LeaveGroup", 0, group_id=group.group_id, member_id=each.member_id)
        if any(step.api == "ConsumerGroupHeartbeat" for step in self._steps):
            for group in (await self._ask("ConsumerGroupDescribe", 0, group_ids=groups)).groups:
                members = [{"member_id": each.member_id} for each in group.members]
                await self._ask("LeaveGroup", 3, group_id=group.group_id, members=members)
        await self._ask("DeleteGroups", 0, groups_names=groups)
        if session_id := self._memory.get(("session_id", "session")):
            await self._ask("Fetch", 7, session_id=session_id, session_epoch=-1)
        listed = (await self._ask("Metadata", 1, topics=None)).topics
        topics = [each.name for each in listed if self._prefix in each.name]
        await self._ask("DeleteTopics", 1, topic_names=topics, timeout_ms=60_000)
        if self._side.is_secure:
            every = {"resource_type_filter": 1, "pattern_type_filter": 1, "host_filter": None}
            every |= {"operation": 1, "permission_type": 1}
            created = [each for step in self._steps for each in step.fields.get("creations", ())]
            public = {each["resource_name"] for each in created if each["principal"] == "User:*"}
            owners = [("User:%a", None), ("User:%b", None), *[("User:*", each) for each in public]]
            filters = [
                every | {"principal_filter": principal, "resource_name_filter": name}
                for principal, name in owners
            ]
            request = request_of("DeleteAcls", 1, {"filters": filters}, self._resolve)
            await (await self._link("DeleteAcls")).send(request)
