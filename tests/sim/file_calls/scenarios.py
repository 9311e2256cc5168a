"""All scenarios of the sweep, by name."""

from __future__ import annotations

from typing import Final

from . import broker, follower, volume, zookeeper

SCENARIOS: Final = broker.SCENARIOS | follower.SCENARIOS | zookeeper.SCENARIOS | volume.SCENARIOS
