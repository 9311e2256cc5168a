"""Applies dynamic broker settings that are defaults of topic settings to this broker's replicas.

For example, a change of `log.retention.ms` reaches each topic that has no `retention.ms`.
"""

from ...metadata.metadata_image import MetadataImage, TopicImage
from ..broker_settings import BrokerSettings
from ..control_plane import DataPlane
from ..pure.lifecycle import BrokerLifecycle


class DynamicTopicDefaults:
    """A `DataPlane` that adds the dynamic defaults to the settings of each topic.

    An unchanged topic is passed on as the same object: the replica manager compares by identity.
    """

    def __init__(self, replicas: DataPlane, settings: BrokerSettings) -> None:
        self._replicas = replicas
        self._settings = settings
        self._defaults: dict[str, str] = {}
        self._passed_on: dict[str, tuple[TopicImage, TopicImage]] = {}
        """By name: the received topic, and the topic with defaults that was passed on."""

    @property
    def undeleted_ids(self) -> frozenset[str | None]:
        """See DataPlane."""
        return self._replicas.undeleted_ids

    async def apply_image(self, image: MetadataImage) -> bool:
        """See DataPlane."""
        defaults = self._settings.dynamic_topic_defaults()
        if defaults != self._defaults:
            self._defaults = defaults
            self._passed_on.clear()
        elif not defaults:
            return await self._replicas.apply_image(image)
        known, self._passed_on = self._passed_on, {}
        for name, topic in image.topics.items():
            pair = known.get(name)
            if pair is None or pair[0] is not topic:
                pair = topic, topic._replace(configs={**defaults, **topic.configs})
            self._passed_on[name] = pair
        topics = {name: passed_on for name, (_, passed_on) in self._passed_on.items()}
        return await self._replicas.apply_image(image._replace(topics=topics))

    def on_lifecycle(self, lifecycle: BrokerLifecycle) -> None:
        """See DataPlane."""
        self._replicas.on_lifecycle(lifecycle)
