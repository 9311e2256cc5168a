"""Handlers of ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848)."""

from collections.abc import Iterable

from duolog_protocol.addresses import split_address
from duolog_protocol.broker import consumer_group_messages as messages
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, UnsupportedVersionError
from duolog_protocol.kafka.conversions import GROUP_OPERATIONS

from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.classic.members import ClientIdentity
from ..groups.pure.consumers.group import ConsumerGroup
from ..groups.pure.consumers.heartbeats import check_feature, check_request, describe
from ..network.requests import Handler, RequestContext, route
from .activity_apis import note_member


class ConsumerGroupApis:
    """Passes each request to the coordinator of its group."""

    def __init__(self, coordinator: GroupCoordinator) -> None:
        self._coordinator = coordinator
        self._is_enabled = coordinator.settings.has_consumer_protocol
        self.handlers: dict[int, Handler] = {
            **route(messages.CONSUMER_GROUP_HEARTBEAT, self.on_heartbeat),
            **route(messages.CONSUMER_GROUP_DESCRIBE, self.on_describe),
        }

    def on_heartbeat(
        self,
        context: RequestContext[messages.ConsumerGroupHeartbeatResponse],
        request: messages.ConsumerGroupHeartbeatRequest,
    ) -> None:
        """Answer a heartbeat once the state that the response shows is stored."""
        try:
            self._check_protocol([request.group_id])
            check_request(request, self._coordinator.settings)
        except BrokerError as error:
            context.answer(messages.ConsumerGroupHeartbeatResponse(int(error.code), str(error)))
            return
        coordinator = self._coordinator.find(request.group_id)
        if isinstance(coordinator, KafkaErrorCode):
            context.answer(messages.ConsumerGroupHeartbeatResponse(int(coordinator), None))
        else:
            client = ClientIdentity(context.client_id, "/" + split_address(context.peer).host)
            coordinator.consumer_heartbeat(request, client, context.answer, context.commit_wait_ms)
            if request.member_epoch == messages.JOIN_EPOCH:
                note_member(context, coordinator, request.group_id, request.member_id)

    def _check_protocol(self, group_ids: Iterable[str]) -> None:
        """Raise BrokerError if the consumer protocol is turned off."""
        if not self._is_enabled:
            raise UnsupportedVersionError(
                "the broker's group.coordinator.rebalance.protocols does not include consumer: "
                "add it, or use group.protocol=classic"
            )
        image = self._coordinator.topic.image
        # A consumer group can exist before this broker has read the feature level.
        is_behind = image.brokers and not image.features.group_version
        if is_behind and all(self._describe(each).error_code for each in group_ids):
            check_feature(image)

    def on_describe(
        self,
        context: RequestContext[messages.ConsumerGroupDescribeResponse],
        request: messages.ConsumerGroupDescribeRequest,
    ) -> None:
        """Describe consumer groups with their members."""
        if context.speaks_kafka:  # duolog's client asks about groups of every kind in this way
            self._check_protocol(request.group_ids)
        found = {each: self._describe(each) for each in dict.fromkeys(request.group_ids)}
        for name, each in found.items():
            if request.include_authorized_operations and not each.error_code:
                found[name] = each._replace(authorized_operations=GROUP_OPERATIONS)
        context.answer(
            messages.ConsumerGroupDescribeResponse(tuple([found[x] for x in request.group_ids]))
        )

    def _describe(self, group_id: str) -> messages.DescribedConsumerGroup:
        coordinator = self._coordinator.find(group_id)
        if isinstance(coordinator, KafkaErrorCode):
            return messages.DescribedConsumerGroup(int(coordinator), None, group_id)
        group = coordinator.groups.get(group_id)
        if group is not None and isinstance(group.protocol, ConsumerGroup):
            return describe(group.protocol)
        # Kafka's tools search the text for these words.
        text = f"Group {group_id[:200]} {'is not a consumer group' if group else 'not found'}."
        return messages.DescribedConsumerGroup(
            int(KafkaErrorCode.GROUP_ID_NOT_FOUND), text, group_id
        )
