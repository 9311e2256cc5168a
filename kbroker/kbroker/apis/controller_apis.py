"""Handlers of the requests that only the controller executes. Every broker accepts them.

A broker forwards the request of a Kafka client to the controller, after it has checked the client's
permissions. A client with duolog's own protocol gets NOT_CONTROLLER instead, and then sends the
request to the controller itself.

Source: KIP-590; Kafka `ForwardingManager`.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, Final, NamedTuple

from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker import broker_messages as broker
from duolog_protocol.broker.cluster_messages import (
    UNREGISTER_BROKER,
    UPDATE_FEATURES,
    UnregisterBrokerRequest,
    UnregisterBrokerResponse,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from duolog_protocol.broker.forward_messages import (
    FORWARD,
    ForwardRequest,
    ForwardResponse,
    TopicToDelete,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerError,
    BrokerRequestTimedOutError,
    Error,
    InvalidRequestError,
    NotControllerError,
    TransportError,
    broker_error,
)
from duolog_protocol.kafka.conversions import CreatedTopics, NameById
from duolog_protocol.kafka.releases import KafkaRelease
from duolog_protocol.kafka.wire import UNKNOWN_ID_MARK

from ..controller.admin_queue import DEFAULT_WAIT_MS, wait_ms_for
from ..controller.control_plane import Administration, ControlPlane
from ..metadata.metadata_image import MetadataImage
from ..network.dialer import PLAIN_DIALER, Dialer
from ..network.requests import Handler, RequestContext, route

RETRY_SECONDS: Final = 0.1
GRACE_SECONDS: Final = 1.0
"""Time for the controller's answer after the timeout, and for this broker to see the change."""
_ELSEWHERE: Final = (KafkaErrorCode.NOT_CONTROLLER, KafkaErrorCode.BROKER_NOT_AVAILABLE)
_IN_DOUBT: Final = (
    "the controller failed before it answered, and may have made the change: check the result"
)

_UNDECIDED: Final = (*_ELSEWHERE, KafkaErrorCode.UNKNOWN_SERVER_ERROR)
"""The errors that say nothing about the item itself."""
_UNKNOWN_TOPIC: Final = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION

DescribeSettings = Callable[[Mapping[str, str], int], tuple[admin.DescribedConfig, ...]]


class ControllerApis:
    """Answers the requests that change topics, leaders, replicas, members and feature levels."""

    def __init__(
        self,
        control: ControlPlane,
        administration: Administration,
        describe_settings: DescribeSettings | None = None,
        dialer: Dialer = PLAIN_DIALER,
        release: KafkaRelease | None = None,
    ) -> None:
        """`describe_settings` returns all settings of a topic that overrides the given ones."""
        self._control = control
        self._administration = administration
        self._describe_settings = describe_settings
        self._dialer = dialer
        self._release = release
        self.handlers: dict[int, Handler] = {
            **route(broker.CREATE_TOPICS, self.on_create_topics),
            **route(broker.DELETE_TOPICS, self.on_delete_topics),
            **route(admin.CREATE_PARTITIONS, self.on_create_partitions),
            **route(admin.ELECT_LEADERS, self.on_elect_leaders),
            **route(admin.ALTER_REASSIGNMENTS, self.on_alter_reassignments),
            **route(UPDATE_FEATURES, self.on_update_features),
            **route(UNREGISTER_BROKER, self.on_unregister_broker),
            **route(FORWARD, self.on_forward),
        }

    async def on_create_topics(
        self,
        context: RequestContext[broker.CreateTopicsResponse],
        request: broker.CreateTopicsRequest,
    ) -> None:
        """Create topics. An error of one topic does not affect the others."""
        topics, timeout_ms, validate_only = request
        refused = self._refused_by_release(request)
        accepted = tuple([each for each in topics if each.name not in refused])
        wanted = ForwardRequest(broker.CREATE_TOPICS.key, timeout_ms, validate_only, accepted)
        made = (await self._carry_out(context, wanted)).created
        if refused:
            results = refused | {each.name: each for each in made}
            made = tuple([results[each.name] for each in topics])
        if validate_only:
            made = tuple([each._replace(topic_id="") for each in made])
        describe = self._describe_settings
        if describe is None:
            context.answer(broker.CreateTopicsResponse(made))
            return
        # The topics of a large request usually have the same settings.
        once = cache(lambda configs, replicas_count: describe(dict(configs), replicas_count))
        overrides = {topic.name: tuple(topic.configs) for topic in topics}
        described = {
            each.name: once(overrides[each.name], each.replication_factor)
            for each in made
            if not each.error_code
        }
        context.answer(CreatedTopics(made, described))

    def _refused_by_release(
        self, request: broker.CreateTopicsRequest
    ) -> dict[str, broker.CreateTopicResponse]:
        found = {}
        for topic in request.topics:
            names = (name for name, _ in topic.configs)
            if self._release and (error := self._release.refusal(admin.ResourceType.TOPIC, names)):
                found[topic.name] = broker.CreateTopicResponse(
                    name=topic.name,
                    topic_id="",
                    error_code=int(error.code),
                    error_message=str(error),
                    num_partitions=-1,
                    replication_factor=-1,
                )
        return found

    async def on_delete_topics(
        self,
        context: RequestContext[broker.DeleteTopicsResponse],
        request: broker.DeleteTopicsRequest,
    ) -> None:
        """Delete topics. An error of one topic does not affect the others."""
        topics = [TopicToDelete(str(x), getattr(x, "topic_id", "")) for x in request.names]
        wanted = ForwardRequest(
            broker.DELETE_TOPICS.key, request.timeout_ms, deletions=tuple(topics)
        )
        results = (await self._carry_out(context, wanted)).deleted
        if context.speaks_kafka:
            results = tuple(map(_in_kafkas_words, results))
        context.answer(broker.DeleteTopicsResponse(results))

    async def on_create_partitions(
        self,
        context: RequestContext[admin.CreatePartitionsResponse],
        request: admin.CreatePartitionsRequest,
    ) -> None:
        """Add partitions to topics."""
        wanted = ForwardRequest(
            admin.CREATE_PARTITIONS.key,
            request.timeout_ms,
            request.validate_only,
            new_partitions=request.topics,
        )
        found = await self._carry_out(context, wanted)
        context.answer(admin.CreatePartitionsResponse(found.grown))

    async def on_elect_leaders(
        self,
        context: RequestContext[admin.ElectLeadersResponse],
        request: admin.ElectLeadersRequest,
    ) -> None:
        """Elect preferred leaders, or leaders that are not in sync."""
        wanted = ForwardRequest(
            admin.ELECT_LEADERS.key,
            request.timeout_ms,
            election_type=request.election_type,
            elections=request.partitions,
        )
        found = await self._carry_out(context, wanted)
        context.answer(admin.ElectLeadersResponse(0, found.partitions))

    async def on_alter_reassignments(
        self,
        context: RequestContext[admin.AlterReassignmentsResponse],
        request: admin.AlterReassignmentsRequest,
    ) -> None:
        """Begin or cancel moves of partitions to other brokers."""
        wanted = ForwardRequest(
            admin.ALTER_REASSIGNMENTS.key,
            request.timeout_ms,
            new_replicas=request.partitions,
            may_resize=request.allow_replication_factor_change,
        )
        found = await self._carry_out(context, wanted)
        context.answer(admin.AlterReassignmentsResponse(0, None, found.partitions))

    async def on_update_features(
        self, context: RequestContext[UpdateFeaturesResponse], request: UpdateFeaturesRequest
    ) -> None:
        """Raise feature levels."""
        wanted = ForwardRequest(
            UPDATE_FEATURES.key,
            request.timeout_ms,
            request.validate_only,
            feature_updates=request.feature_updates,
        )
        found = await self._carry_out(context, wanted)
        context.answer(
            UpdateFeaturesResponse(found.error_code, found.error_message, found.features)
        )

    async def on_unregister_broker(
        self, context: RequestContext[UnregisterBrokerResponse], request: UnregisterBrokerRequest
    ) -> None:
        """Remove a stopped broker from the cluster."""
        wanted = ForwardRequest(UNREGISTER_BROKER.key, DEFAULT_WAIT_MS, broker_id=request.broker_id)
        found = await self._carry_out(context, wanted)
        context.answer(UnregisterBrokerResponse(found.error_code, found.error_message))

    async def on_forward(
        self, context: RequestContext[ForwardResponse], request: ForwardRequest
    ) -> None:
        """Execute the request of another broker's client. It is never passed on again."""
        context.answer(await self._execute(request))

    async def _carry_out[R: NamedTuple](
        self, context: RequestContext[R], request: ForwardRequest
    ) -> ForwardResponse:
        """Have the controller execute a request, also if it is being elected. Raises BrokerError.

        As in Kafka, a request is repeated if the connection to the controller breaks. The first
        attempt may have made the change, so a refusal that it could explain becomes
        REQUEST_TIMED_OUT.
        """
        if not context.speaks_kafka:
            return await self._execute(request)
        loop = asyncio.get_running_loop()
        wait_ms = wait_ms_for(request.timeout_ms)
        deadline = loop.time() + wait_ms / 1000
        before = self._control.image
        is_in_doubt = False
        while True:
            try:
                try:
                    found = await self._execute(request)
                except NotControllerError:
                    if self._control.is_controller:
                        raise  # it is stopping, and has no successor until it has left
                    async with asyncio.timeout_at(deadline + GRACE_SECONDS):
                        found = await self._ask_controller(request)
                    await self._catch_up()
            except (_UnreachedError, TimeoutError) as error:
                problem = str(error) or "it has not responded"
                if isinstance(error, _UnansweredError) and not request.validate_only:
                    is_in_doubt = True
            else:
                if not _is_refused_by_former_controller(found):
                    if is_in_doubt:
                        return _with_doubts(request, found, before, self._control.image)
                    return found
                problem = "the controller changed"
            if loop.time() + RETRY_SECONDS >= deadline:
                text = f"no controller confirmed the request within {wait_ms} ms: {problem}"
                raise BrokerRequestTimedOutError(text)
            await asyncio.sleep(RETRY_SECONDS)

    async def _ask_controller(self, request: ForwardRequest) -> ForwardResponse:
        """Send a request over a new connection. Raises _UnreachedError, BrokerError."""
        image = self._control.image
        controller = image.brokers.get(image.controller_id)
        if controller is None:
            raise _UnreachedError("the cluster currently has no controller")
        try:
            link = await self._dialer.open(controller)
        except Error as error:
            raise _UnreachedError(str(error)) from error
        try:
            response = await link.call(FORWARD, request, broker_error)
        except TransportError as error:
            raise _UnansweredError(str(error)) from error
        except BrokerError as error:
            if error.code in _ELSEWHERE:
                raise _UnreachedError(str(error)) from error
            raise
        finally:
            link.close()
        found: ForwardResponse = response.message
        return found

    async def _catch_up(self) -> None:
        """Read the change, so that the client finds it with its next request to this broker."""
        with suppress(Error, TimeoutError):
            async with asyncio.timeout(GRACE_SECONDS):
                await self._control.refresh()

    async def _execute(self, request: ForwardRequest) -> ForwardResponse:
        """Execute a request on this broker. Raises BrokerError, such as NOT_CONTROLLER."""
        control, administration = self._control, self._administration
        timeout_ms, validate_only = request.timeout_ms, request.validate_only
        match request.api_key:
            case broker.CREATE_TOPICS.key:
                topics = tuple(request.new_topics)
                created = await control.create_topics(topics, timeout_ms, validate_only)
                return ForwardResponse(created=created)
            case broker.DELETE_TOPICS.key:
                names = tuple([NameById(*x) if x.topic_id else x.name for x in request.deletions])
                return ForwardResponse(deleted=await control.delete_topics(names, timeout_ms))
            case admin.CREATE_PARTITIONS.key:
                grown = await administration.create_partitions(
                    tuple(request.new_partitions), timeout_ms, validate_only
                )
                return ForwardResponse(grown=grown)
            case admin.ELECT_LEADERS.key:
                elected = await administration.elect_leaders(
                    request.elections, request.election_type, timeout_ms
                )
                return ForwardResponse(partitions=elected)
            case admin.ALTER_REASSIGNMENTS.key:
                moved = await administration.reassign(
                    tuple(request.new_replicas), timeout_ms, may_resize=request.may_resize
                )
                return ForwardResponse(partitions=moved)
            case UPDATE_FEATURES.key:
                code, text, features = await administration.update_features(
                    UpdateFeaturesRequest(timeout_ms, request.feature_updates, validate_only)
                )
                return ForwardResponse(code, text, features=features)
            case UNREGISTER_BROKER.key:
                code, text = await administration.unregister_broker(request.broker_id, timeout_ms)
                return ForwardResponse(code, text)
            case other:
                raise InvalidRequestError(
                    f"requests with API key {other} cannot be forwarded to the controller"
                )


class _UnreachedError(Exception):
    """The controller is unknown, cannot be reached, or has resigned."""


class _UnansweredError(_UnreachedError):
    """The connection to the controller broke after the request was sent."""


def _in_kafkas_words(result: broker.DeleteTopicResponse) -> broker.DeleteTopicResponse:
    """Give a missing topic the text by which programs recognize it, although that lacks a name."""
    if result.error_code != _UNKNOWN_TOPIC:
        return result
    return result._replace(error_message="This server does not host this topic-partition.")


def _with_doubts(
    request: ForwardRequest, found: ForwardResponse, before: MetadataImage, after: MetadataImage
) -> ForwardResponse:
    """Replace the refusals that an unanswered attempt may have caused with REQUEST_TIMED_OUT.

    `before` is the metadata from before that attempt. Raises BrokerRequestTimedOutError if a
    request without items was refused.
    """
    if found.error_code:
        raise BrokerRequestTimedOutError(_IN_DOUBT)
    old_ids = {name: topic.topic_id for name, topic in before.topics.items()}
    wanted_counts = {topic.topic: topic.partition_count for topic in request.new_partitions}

    def may_be_created(result: broker.CreateTopicResponse) -> bool:
        topic = after.topics.get(result.name)
        is_old = topic is not None and topic.topic_id == old_ids.get(result.name)
        return result.error_code == KafkaErrorCode.TOPIC_ALREADY_EXISTS and not is_old

    def may_be_deleted(result: broker.DeleteTopicResponse) -> bool:
        is_by_id = result.name.startswith(UNKNOWN_ID_MARK)
        return result.error_code == _UNKNOWN_TOPIC and (is_by_id or result.name in old_ids)

    def may_be_grown(result: admin.TopicResult) -> bool:
        topic = before.topics.get(result.topic)
        was_large_enough = topic is not None and len(topic.partitions) >= wanted_counts[topic.name]
        return result.error_code == KafkaErrorCode.INVALID_PARTITIONS and not was_large_enough

    def may_be_moved(result: admin.ElectionResult) -> bool:
        return result.error_code not in (0, KafkaErrorCode.ELECTION_NOT_NEEDED, _UNKNOWN_TOPIC)

    def marked(results: Sequence[Any], may_be_done: Callable[[Any], bool]) -> tuple[Any, ...]:
        timed_out = int(KafkaErrorCode.REQUEST_TIMED_OUT)
        answers = list(results)
        for index, result in enumerate(results):
            if result.error_code in _UNDECIDED or may_be_done(result):
                answers[index] = result._replace(error_code=timed_out, error_message=_IN_DOUBT)
        return tuple(answers)

    return found._replace(
        created=marked(found.created, may_be_created),
        deleted=marked(found.deleted, may_be_deleted),
        grown=marked(found.grown, may_be_grown),
        partitions=marked(found.partitions, may_be_moved),
    )


def _is_refused_by_former_controller(found: ForwardResponse) -> bool:
    """Return whether a controller has lost its role before it changed anything."""
    return _codes_of(found) == {KafkaErrorCode.NOT_CONTROLLER}


def _codes_of(found: ForwardResponse) -> set[int]:
    results: tuple[Any, ...] = (*found.created, *found.deleted, *found.grown, *found.partitions)
    return {each.error_code for each in results} or {found.error_code}
