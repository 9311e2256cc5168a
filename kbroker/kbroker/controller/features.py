"""Feature levels: the kinds of records and requests that every broker of the cluster understands.

A broker writes a new kind of record only if the image has its level. Reading does not depend on the
level, because the image of another broker can be newer. Levels never decrease. Pure.

Source: KIP-584, KIP-1022.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

if TYPE_CHECKING:
    from duolog_protocol.broker.cluster_messages import FeatureUpdate

    from .metadata_image import MetadataImage

NAMES: Final = ("group.version", "transaction.version", "share.version")
"""Kafka's names of the fields of `Features`."""


class Features(NamedTuple):
    """One level for each feature; 0 is the behaviour of Kafka 3.9."""

    group_version: int = 0
    """1: the consumer protocol (KIP-848)."""
    transaction_version: int = 0
    """2: a new producer epoch for each transaction (KIP-890). 1 has the effect of 0."""
    share_version: int = 0
    """1: share groups (KIP-932)."""

    @classmethod
    def of(cls, levels: Mapping[str, int]) -> Features:
        """Return the levels with these names; other names are ignored."""
        return cls(*[levels.get(name, 0) for name in NAMES])

    def by_name(self) -> dict[str, int]:
        """Return the levels by Kafka's names."""
        return dict(zip(NAMES, self, strict=True))

    def includes(self, other: Features) -> bool:
        """Return whether no level of `other` is higher."""
        return all(own >= level for own, level in zip(self, other, strict=True))


NO_FEATURES: Final = Features()
SUPPORTED: Final = Features(group_version=1, transaction_version=2, share_version=1)
"""Highest levels of this release."""


def requested_levels(image: MetadataImage, updates: Sequence[FeatureUpdate]) -> Features:
    """Return the levels after an operator's request. Raises BrokerError."""
    current, supported = image.features.by_name(), SUPPORTED.by_name()
    for name, level, *_ in updates:
        if name not in supported:
            raise _refused(f"feature {name[:200]!r} does not exist; kbroker has {', '.join(NAMES)}")
        if not current[name] <= level <= supported[name]:
            raise _refused(
                f"level {level} of {name} is not in [{current[name]}, {supported[name]}]: a level "
                "never decreases, because the logs may contain its records"
            )
    wanted = Features.of(current | {each.feature: each.max_version_level for each in updates})
    if wanted != image.features and (problem := upgrade_problem(image, wanted)):
        raise _refused(problem)
    return wanted


def _refused(text: str) -> BrokerError:
    return BrokerError(text, KafkaErrorCode.INVALID_UPDATE_VERSION)


def upgrade_problem(image: MetadataImage, wanted: Features) -> str | None:
    """Return why the cluster cannot have these levels, or None if it can.

    A broker that has replicas and is not registered may return with an older release.
    """
    for broker in image.brokers.values():
        if not broker.features.includes(wanted):
            return f"broker {broker.broker_id} runs an older release: upgrade it"
    if image.unreadable:
        return f"the replicas of topic {min(image.unreadable)!r} are unknown: repair its znodes"
    for topic in image.topics.values():
        for partition in topic.partitions.values():
            for broker_id in partition.replicas:
                if broker_id not in image.brokers:
                    return (
                        f"broker {broker_id} is not running, so its release is unknown: start it, "
                        "or reassign its replicas"
                    )
    return None
