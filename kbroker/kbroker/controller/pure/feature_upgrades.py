"""Decides whether the cluster can raise its feature levels (KIP-584). No I/O.

Every broker must support a new level. A broker that has replicas and is not registered prevents the
upgrade, because it may return with an older release.
"""

from collections.abc import Sequence

from duolog_protocol.broker.cluster_messages import FeatureUpdate
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_protocol.kafka.metadata_versions import ELIGIBLE_LEADERS, METADATA_VERSION

from ...metadata.features import LACKING, NAMES, SUPPORTED, Features
from ...metadata.metadata_image import MetadataImage


def requested_levels(image: MetadataImage, updates: Sequence[FeatureUpdate]) -> Features:
    """Return the cluster's feature levels after an UpdateFeatures request. Raises BrokerError."""
    current = image.features.by_name()
    supported = SUPPORTED.by_name()
    wanted = Features.of(current | {update.feature: update.max_version_level for update in updates})

    for name, level, _, upgrade_type in updates:
        # Kafka's types are upgrade, safe downgrade and unsafe downgrade.
        if upgrade_type not in (1, 2, 3):
            raise _refused(f"upgrade type {upgrade_type} is unknown: use 1 (upgrade)")
        if name == METADATA_VERSION:
            # kbroker derives this level and doesn't store it, so a request can only confirm it.
            if level != wanted.metadata_version:
                raise _refused(
                    f"{name} cannot be set to {level}, because its level (currently "
                    f"{wanted.metadata_version}) follows from group.version and "
                    "transaction.version"
                )
        elif name == ELIGIBLE_LEADERS:
            # Eligible leader replicas (KIP-966) are always on, so neither level changes anything.
            # Level 0 is accepted for scripts, which in Kafka must turn the feature off before they
            # can set min.insync.replicas for a broker.
            if level not in (0, 1):
                raise _refused(f"the level of {name} must be 0 or 1, not {level}")
        elif name in LACKING:
            if level:
                raise _refused(
                    f"kbroker does not support the feature {name}, so its level must be 0, not "
                    f"{level}"
                )
        elif name not in supported:
            raise _refused(
                f"feature {name[:200]!r} does not exist; kbroker supports {', '.join(NAMES)}"
            )
        elif not current[name] <= level <= supported[name]:
            raise _refused(
                f"the level of {name} must be between {current[name]} and {supported[name]}, not "
                f"{level}; downgrades are not supported, because the logs may already contain "
                "records that need the current level"
            )

    # Every broker, including a stopped one with replicas, must be known to support the new levels.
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
