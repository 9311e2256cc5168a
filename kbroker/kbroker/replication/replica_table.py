"""The state that the replication modules share: open replicas, metadata, and the broker's state.

The module `replica_roles` changes this state. The other modules only read it.
"""

from ..controller.pure.cleanup_rules import KEEP_ALL
from ..controller.pure.lifecycle import UNREGISTERED
from ..metadata.metadata_image import EMPTY_IMAGE, TopicImage
from ..metadata.topic_rules.topic_config import TopicConfig
from ..network.pure.throttle import Throttle
from ..produce.rejected_batches import RejectedBatches
from .pure.handover import Handover
from .replica import Replica


class ReplicaTable:
    """The state that all parts of replication share."""

    def __init__(self) -> None:
        self.replicas: dict[tuple[str, int], Replica] = {}
        self.image = EMPTY_IMAGE
        """The newest cluster metadata, which the replicas may not have applied completely yet."""
        self.broker_id = -1
        self.lifecycle = UNREGISTERED
        self.shortened: dict[tuple[str, int], str] = {}
        """The partitions that have lost records since this broker started, each with the reason."""
        self.handovers: dict[tuple[str, int], Handover] = {}
        """The planned changes of leader in progress, which the module `handovers` runs."""
        self.rejected_batches = RejectedBatches()
        """The rejected batches of all partitions, including those without a replica here."""
        self.leader_throttle = Throttle()
        self.follower_throttle = Throttle()


def config_of(topic: TopicImage, defaults: TopicConfig) -> TopicConfig:
    """Return the settings of a topic. Raises ConfigError.

    If the znode with the topic's settings is missing, retention is unlimited, because the default
    retention could delete records that the topic was configured to keep.
    """
    return defaults.with_overrides(topic.configs if topic.has_settings else KEEP_ALL)
