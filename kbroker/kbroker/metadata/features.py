"""Feature levels: the kinds of records and requests that every broker of the cluster understands.

Each new kind of record requires a feature level. A broker writes such a record only if its metadata
shows that the cluster has reached that level. A broker reads all kinds of records at any level,
because another broker may have learned of a new level earlier. Levels never decrease. This module
does no I/O.

Source: KIP-584, KIP-1022.
"""

from collections.abc import Mapping
from typing import Final

from duolog_protocol.kafka.metadata_versions import KAFKA_3_9, KAFKA_4_4
from duolog_protocol.kafka.releases import KafkaRelease
from duolog_protocol.tuples import NamedTuple

NAMES: Final = ("group.version", "transaction.version", "share.version", "deletion.version")
"""The names of the fields of `Features`. All but the last are Kafka's."""
LACKING: Final = ("kraft.version", "streams.version")
"""Kafka's features whose level is always 0."""


class Features(NamedTuple):
    """One level for each feature; 0 is the behaviour of Kafka 3.9."""

    group_version: int = 0
    """1: the consumer protocol (KIP-848)."""
    transaction_version: int = 0
    """2: a new producer epoch for each transaction (KIP-890). 1 has the effect of 0."""
    share_version: int = 0
    """1: share groups (KIP-932)."""
    deletion_version: int = 0
    """1: each controller writes a deletion order for each log that it lets a broker delete."""

    @classmethod
    def of(cls, levels: Mapping[str, int]) -> Features:
        """Return the levels with these names; other names are ignored."""
        return cls(*[levels.get(name, 0) for name in NAMES])

    def by_name(self) -> dict[str, int]:
        """Return the levels by Kafka's names."""
        return dict(zip(NAMES, self, strict=True))

    @property
    def metadata_version(self) -> int:
        """Kafka's `metadata.version`, from which tools learn the release. It is not stored."""
        return KAFKA_4_4 if self.group_version and self.transaction_version == 2 else KAFKA_3_9

    def includes(self, other: Features) -> bool:
        """Return whether no level of `other` is higher."""
        return all(own >= level for own, level in zip(self, other, strict=True))


NO_FEATURES: Final = Features()
SUPPORTED: Final = Features(
    group_version=1, transaction_version=2, share_version=1, deletion_version=1
)
"""Highest levels of this release."""


def highest_levels(release: KafkaRelease | None) -> Features:
    """Return the highest levels of a broker, which may be pinned to a release of Kafka."""
    if release is None:
        return SUPPORTED
    of_kafka = Features(*map(min, SUPPORTED, Features.of(release.finalized), strict=True))
    return of_kafka._replace(deletion_version=SUPPORTED.deletion_version)
