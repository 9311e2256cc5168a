"""The APIs that this broker supports, and the handler of ApiVersions."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from duolog_protocol.apis import (
    API_VERSIONS,
    AnyApi,
    ApiVersionsRequest,
    ApiVersionsResponse,
    Feature,
    api_ranges,
)
from duolog_protocol.broker.broker_messages import BROKER_APIS
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.broker.declaration import ANYONE
from duolog_protocol.broker.sasl_messages import SASL_APIS
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_protocol.kafka.api_versions import BrokerVersions
from duolog_protocol.kafka.releases import KafkaRelease

from ..metadata.features import SUPPORTED, Features
from ..metadata.metadata_image import EMPTY_IMAGE, MetadataImage
from ..security.pure.permissions import LOGIN_APIS, PERMISSIONS
from .dialer import is_misdirected
from .requests import Handler, RequestContext, route


class Apis:
    """All handlers by API key; `served` has the definitions of the same APIs."""

    def __init__(
        self,
        handlers: Iterable[dict[int, Handler]],
        *,
        version: str,
        max_frame_bytes: int,
        image: Callable[[], MetadataImage] = lambda: EMPTY_IMAGE,
        broker_id: Callable[[], int] = lambda: -1,
        other: Callable[[int, RequestContext[Any], Any], Awaitable[None]] | None = None,
        release: KafkaRelease | None = None,
    ) -> None:
        """`other` handles all declared APIs that `handlers` lacks; it also gets the API key."""
        self._version, self._max_frame_bytes = version, max_frame_bytes
        self.image, self._broker_id = image, broker_id
        self.release = release
        """The release of Kafka to which the broker is pinned."""
        self.handlers: dict[int, Handler] = route(API_VERSIONS, self.on_api_versions)
        self.handlers |= dict.fromkeys(SASL_APIS, _on_sasl)
        for family in handlers:
            assert not self.handlers.keys() & family.keys(), family
            self.handlers |= family
        if other is not None:
            self.handlers |= {key: partial(other, key) for key in ALL_APIS.keys() - self.handlers}
        self.served: dict[int, AnyApi] = {key: ALL_APIS[key] for key in sorted(self.handlers)}
        for key in self.served.keys() - LOGIN_APIS:
            steps = PERMISSIONS.get(key)
            assert steps or steps is ANYONE, (
                f"API {key} declares no permission: name its `needs`, or write needs=ANYONE"
            )
        assert self.served.keys() >= BROKER_APIS.keys()
        self._ranges = api_ranges(self.served)

    def topic_id(self, name: str) -> str | None:
        """Return the id of a topic, None if it does not exist."""
        topic = self.image().topics.get(name)
        return None if topic is None else topic.topic_id

    def on_api_versions(
        self, context: RequestContext[ApiVersionsResponse], request: ApiVersionsRequest
    ) -> None:
        """Return the supported APIs and versions, and the feature levels."""
        if is_misdirected(request, self._broker_id()):
            text = (
                "the request reached the wrong broker: this address belongs to broker "
                f"{self._broker_id()}"
            )
            raise BrokerError(text, KafkaErrorCode.INVALID_REQUEST)
        image = self.image()
        found = BrokerVersions(
            "kbroker", self._version, self._ranges, _levels(image.features), self._max_frame_bytes
        )
        found.supported, found.features_epoch = _levels(SUPPORTED), image.features_epoch
        found.cluster_id, found.broker_id = image.cluster_id, self._broker_id()
        found.metadata_version = image.features.metadata_version
        context.answer(found)


def _levels(features: Features) -> tuple[Feature, ...]:
    return tuple([Feature(name, level) for name, level in features.by_name().items() if level])


def _on_sasl[R: NamedTuple](_context: RequestContext[R], _request: object) -> None:
    """Refuse a login. On a listener with SASL, `login` answers instead."""
    text = "this listener has no SASL authentication: use the security protocol PLAINTEXT or SSL"
    raise BrokerError(text, KafkaErrorCode.ILLEGAL_SASL_STATE)
