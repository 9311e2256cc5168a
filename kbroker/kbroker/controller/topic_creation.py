"""Creates topics automatically: missing topics on first use, and internal topics.

Only the controller creates topics. Other brokers send it a request and wait until their metadata
has the new topic.

Source: Kafka `AutoTopicCreationManager`.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from duolog_protocol.broker.broker_messages import (
    CREATE_TOPICS,
    CreateTopicResponse,
    CreateTopicsRequest,
    NewTopicRequest,
    TopicConfig,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerNotAvailableError,
    BrokerRequestTimedOutError,
    Error,
    NotControllerError,
    TransportError,
    broker_error,
)

from ..metadata.metadata_image import BrokerInfo, MetadataImage
from ..metadata.topic_rules.topic_names import CONSUMER_OFFSETS, INTERNAL_TOPICS, TRANSACTION_STATE
from ..network.dialer import PLAIN_DIALER, Dialer
from ..settings.broker_config import BrokerConfig
from .control_plane import ControlPlane

CREATION_SECONDS: Final = 5.0
"""Maximum time that a request waits for a new topic. The creation continues after that time."""
MAX_TOPICS_CREATED: Final = 128
"""Maximum number of topics in one CreateTopics request."""
_EXISTS: Final = (0, KafkaErrorCode.TOPIC_ALREADY_EXISTS)


class WaitingControlPlane(ControlPlane, Protocol):
    """A control plane that can wait for a change of the image."""

    async def wait_for(self, is_reached: Callable[[MetadataImage], bool]) -> None:
        """Wait until `is_reached` is true for the image."""
        ...


class TopicCreation:
    """Creates the topics that no CreateTopics request has asked for."""

    def __init__(
        self, control: WaitingControlPlane, config: BrokerConfig, dialer: Dialer = PLAIN_DIALER
    ) -> None:
        self._dialer = dialer
        self._control = control
        self._config = config

    async def create_on_first_use(self, names: Iterable[str]) -> dict[str, int]:
        """Create missing topics with default settings. Returns the errors of failed topics.

        The error is LEADER_NOT_AVAILABLE, which clients retry, if a topic is still being created.
        """
        wanted = list(names)
        late = dict.fromkeys(wanted, int(KafkaErrorCode.LEADER_NOT_AVAILABLE))
        try:
            async with asyncio.timeout(CREATION_SECONDS):
                made = await self._create([self._request(name) for name in wanted])
        except TimeoutError:
            return late
        except Error:
            return {}  # no controller: the response reports unknown topics, and the client retries
        soon = {KafkaErrorCode.TOPIC_ALREADY_EXISTS, KafkaErrorCode.REQUEST_TIMED_OUT}
        failed = {each.name: each.error_code for each in made if each.error_code}
        return {name: late[name] if code in soon else code for name, code in failed.items()}

    async def ensure_internal_topic(self, name: str) -> None:
        """Create `__consumer_offsets` or `__transaction_state` if it does not exist.

        Returns once this broker knows the leaders of the topic. Calls may overlap. Raises
        BrokerError.
        """
        assert name in INTERNAL_TOPICS, name
        if self._control.image.has_leaders(name):
            return
        try:
            async with asyncio.timeout(CREATION_SECONDS):
                made = await self._create_internal(self._request(name))
                if made.error_code in _EXISTS:
                    await self._control.wait_for(lambda image: image.has_leaders(name))
        except TimeoutError:
            text = f"topic {name} was not available within {CREATION_SECONDS:g} s"
            raise BrokerRequestTimedOutError(text) from None
        except TransportError as error:
            raise BrokerNotAvailableError(
                f"topic {name} has not been created yet: {error}"
            ) from error
        if made.error_code not in _EXISTS:
            text = f"topic {name} cannot be created: {made.error_message}"
            raise broker_error(made.error_code, text)

    def _request(self, name: str) -> NewTopicRequest:
        """Return the request for a topic: internal topics have their own settings."""
        config = self._config
        if name == CONSUMER_OFFSETS:
            partitions = config.offsets_topic_num_partitions
            factor = config.offsets_topic_replication_factor
            settings = {
                "cleanup.policy": "compact",
                "compression.type": "producer",
                "segment.bytes": str(config.offsets_topic_segment_bytes),
            }
        elif name == TRANSACTION_STATE:
            partitions = config.transaction_state_log_num_partitions
            factor = config.transaction_state_log_replication_factor
            settings = {
                "cleanup.policy": "compact",
                "compression.type": "uncompressed",
                "min.insync.replicas": str(config.transaction_state_log_min_isr),
                "segment.bytes": str(config.transaction_state_log_segment_bytes),
                "unclean.leader.election.enable": "false",
            }
        else:
            return NewTopicRequest(name, -1, -1, (), ())
        configs = tuple([TopicConfig(*each) for each in settings.items()])
        return NewTopicRequest(name, partitions, factor, (), configs)

    async def _create_internal(self, request: NewTopicRequest) -> CreateTopicResponse:
        """Create a topic; with one replica on each broker if the cluster has too few members."""
        (made,) = await self._create([request])
        if made.error_code == KafkaErrorCode.INVALID_REPLICATION_FACTOR:
            factor = min(request.replication_factor, len(self._control.image.brokers))
            (made,) = await self._create([request._replace(replication_factor=max(factor, 1))])
        return made

    async def _create(self, requests: list[NewTopicRequest]) -> tuple[CreateTopicResponse, ...]:
        """Create topics if this broker is the controller, else send a request to the controller.

        Raises BrokerError, TransportError.
        """
        timeout_ms = int(CREATION_SECONDS * 1000)
        try:
            return await self._control.create_topics(tuple(requests), timeout_ms, False)
        except NotControllerError:
            image = self._control.image
            controller = image.brokers.get(image.controller_id)
            if controller is None:
                raise BrokerNotAvailableError("the cluster currently has no controller") from None
        made: list[CreateTopicResponse] = []
        for start in range(0, len(requests), MAX_TOPICS_CREATED):
            part = requests[start : start + MAX_TOPICS_CREATED]
            made += await _ask(
                self._dialer, controller, CreateTopicsRequest(part, timeout_ms, False)
            )
        names = [each.name for each in made if each.error_code in _EXISTS]
        await self._control.wait_for(lambda image: all(map(image.has_leaders, names)))
        return tuple(made)


async def _ask(
    dialer: Dialer, controller: BrokerInfo, request: CreateTopicsRequest
) -> tuple[CreateTopicResponse, ...]:
    """Send a request to the controller over a new connection."""
    link = await dialer.open(controller)
    try:
        response = await link.call(CREATE_TOPICS, request, broker_error, 0)
    finally:
        link.close()
    made: tuple[CreateTopicResponse, ...] = tuple(response.message.topics)
    return made
