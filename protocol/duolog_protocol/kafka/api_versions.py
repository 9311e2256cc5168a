"""The ApiVersions messages of Kafka's protocol.

They carry feature levels (KIP-584), and let a broker check that the client has reached the intended
cluster and broker (KIP-1242).
"""

import re
from typing import Final

from ..apis import ApiVersionRange, ApiVersionsRequest, ApiVersionsResponse, Feature
from ..error_codes import KafkaErrorCode
from ..tuples import NamedTuple
from .metadata_versions import ELIGIBLE_LEADERS, KAFKA_3_9, KAFKA_4_4, METADATA_VERSION
from .releases import KafkaRelease
from .versions import RefusedError
from .wire import RequestTopics

_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?")
_OWN_SOFTWARE: Final = "duolog-python"
"""The releases of this client recognize a cluster with KRaft by its `metadata.version`."""
_FIRST_WITH_LEVEL_ZERO: Final = 4
"""Older clients fail on a supported feature whose minimum level is 0 (KAFKA-17011)."""


class BrokerVersions(ApiVersionsResponse):
    """A response with the facts that only Kafka's protocol has. `features` are finalized."""

    supported: tuple[Feature, ...]
    features_epoch: int
    metadata_version: int
    cluster_id: str
    broker_id: int


class KafkaApiVersionsRequest(NamedTuple):
    """Kafka's `ApiVersionsRequest`, with the broker that the client expects at this address."""

    client_software_name: str
    client_software_version: str
    cluster_id: str | None
    node_id: int


class FeatureRange(NamedTuple):
    """Levels of one feature, both ends inclusive."""

    name: str
    min_level: int
    max_level: int


class KafkaApiVersionsResponse(NamedTuple):
    """Kafka's `ApiVersionsResponse`, with the APIs and versions that the codec supports."""

    apis: tuple[ApiVersionRange, ...]
    supported: tuple[FeatureRange, ...] = ()
    features_epoch: int = -1
    finalized: tuple[FeatureRange, ...] = ()


def read_request(
    request: KafkaApiVersionsRequest, version: int, _topics: RequestTopics | None
) -> ApiVersionsRequest:
    """Refuse an invalid name or version of the software (KIP-511), and half of an identity."""
    is_incomplete = (request.cluster_id is None) != (request.node_id == -1)
    if is_incomplete or (version >= 3 and not all(map(_SOFTWARE.fullmatch, request[:2]))):
        raise RefusedError(KafkaErrorCode.INVALID_REQUEST, KafkaApiVersionsResponse(()))
    return ApiVersionsRequest(*request[:2])


def response_of(
    request: KafkaApiVersionsRequest,
    response: ApiVersionsResponse,
    version: int,
    apis: tuple[ApiVersionRange, ...],
    release: KafkaRelease | None = None,
) -> tuple[KafkaApiVersionsResponse, int]:
    """Return Kafka's response and its error code."""
    if not isinstance(response, BrokerVersions):
        return KafkaApiVersionsResponse(apis), 0
    if request.cluster_id is not None and request[2:] != (response.cluster_id, response.broker_id):
        return KafkaApiVersionsResponse(()), KafkaErrorCode.REBOOTSTRAP_REQUIRED
    supported = [FeatureRange(name, 0, level) for name, level in response.supported]
    finalized = [FeatureRange(name, level, level) for name, level in response.features]
    if request.client_software_name != _OWN_SOFTWARE:
        level = response.metadata_version
        always = FeatureRange(ELIGIBLE_LEADERS, 1, 1)
        supported += (always, FeatureRange(METADATA_VERSION, KAFKA_3_9, KAFKA_4_4))
        finalized += (always, FeatureRange(METADATA_VERSION, level, level))
    if release is not None:
        supported, finalized = _pinned_features(release, supported, finalized)
    if version < _FIRST_WITH_LEVEL_ZERO:
        supported = [each for each in supported if each.min_level]
    epoch = max(response.features_epoch, 0)  # with -1, the levels count as unknown
    return KafkaApiVersionsResponse(apis, tuple(supported), epoch, tuple(finalized)), 0


def _pinned_features(
    release: KafkaRelease, supported: list[FeatureRange], finalized: list[FeatureRange]
) -> tuple[list[FeatureRange], list[FeatureRange]]:
    """Return the supported and the finalized levels, as far as the release has them."""
    ranges, levels = [], []
    for name, _, own_level in supported:
        if name in release.supported:
            low, high = release.supported[name]
            ranges.append(FeatureRange(name, low, min(high, own_level)))
    for name, _, own_level in finalized:
        if level := min(own_level, release.finalized.get(name, 0)):
            levels.append(FeatureRange(name, level, level))
    return ranges, levels
