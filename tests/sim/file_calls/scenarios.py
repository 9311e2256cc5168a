"""All scenarios of the sweep, by name."""

from typing import Final

from . import broker, follower, volume, zookeeper

SCENARIOS: Final = broker.SCENARIOS | follower.SCENARIOS | zookeeper.SCENARIOS | volume.SCENARIOS
