"""Control plane: the controller raises the feature levels when every broker supports them."""

from __future__ import annotations

from duolog_runtime.logs import Logger

from ...controller.features import SUPPORTED, upgrade_problem
from ...controller.metadata_image import MetadataImage
from .controller_link import ControllerLink


class FeatureControl:
    """Finalizes feature levels."""

    def __init__(self, link: ControllerLink, log: Logger) -> None:
        self._link = link
        self._log = log
        self._logged_problem = ""
        link.add_duty(self._upgrade)

    async def _upgrade(self, image: MetadataImage) -> MetadataImage:
        if image.features == SUPPORTED:
            return image
        holders = [each.broker_id for each in image.brokers.values() if each.holds_features]
        if holders:
            problem: str | None = f"broker {holders[0]} has auto_feature_upgrade_enable=false"
        else:
            problem = upgrade_problem(image, SUPPORTED)
        if problem is None:
            return await self._link.writer.write_features(image, SUPPORTED)
        if problem != self._logged_problem:
            self._logged_problem = problem
            self._log.info("features_held_back", reason=problem)
        return image
