"""Control plane: changes of topic and broker settings.

Every broker can change settings, as in Kafka's ZooKeeper mode. A write is conditional on the
version of the znode, so that concurrent changes are not lost. This broker applies a change before
it answers the request. The other brokers watch the znodes and apply the change shortly afterwards.

Source: Kafka `ZkAdminManager`, `AdminZkClient`, `DynamicBrokerConfig`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from duolog.zk import SessionState, WatchedEvent
from duolog_protocol.broker.admin_messages import AlterConfigsResult, AlteredResource, ResourceType
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BadVersionError,
    BrokerError,
    BrokerNotAvailableError,
    ConfigError,
    Error,
    InvalidRequestError,
    NodeExistsError,
    NoNodeError,
    UnknownTopicOrPartitionError,
)

from ...controller import planning as decide
from ...controller import znodes
from ...controller.config_changes import changed_settings
from ...controller.metadata_image import MetadataImage
from ...partitions.topic_config import RULES, field_name
from .broker_settings import check_dynamic, type_of
from .partition_control import PartitionControl
from .znode_writer import ControllerLost, first_error_raised

ALTER_TIMEOUT_MS: Final = 30_000
CHANGE_NOTE_MS: Final = 15 * 60_000
"""Age at which the notification of a change is deleted, as in Kafka."""
_TRIES: Final = 10


class ClusterControl(PartitionControl):
    """Adds the changes of settings to `PartitionControl`."""

    _knows_broker_configs = False
    """Whether the dynamic settings of brokers were read since their last change."""

    # ---- changes of settings -------------------------------------------------------------------

    async def alter_configs(
        self, resources: tuple[AlteredResource, ...], *, validate_only: bool, is_replacing: bool
    ) -> tuple[AlterConfigsResult, ...]:
        """See Administration."""
        self._check_registered()
        if self._zk.state is not SessionState.CONNECTED:
            raise BrokerNotAvailableError("zkserver cannot be reached at present")

        def answer(resource: AlteredResource, code: int, text: str | None) -> AlterConfigsResult:
            return AlterConfigsResult(int(code), text, resource.resource_type, resource.name)

        async def alter(resource: AlteredResource) -> AlterConfigsResult:
            try:
                await self._alter(resource, validate_only, is_replacing)
            except ConfigError as error:
                is_topic = resource.resource_type == ResourceType.TOPIC
                code = KafkaErrorCode.INVALID_CONFIG if is_topic else KafkaErrorCode.INVALID_REQUEST
                return answer(resource, code, str(error))
            except BrokerError as error:
                return answer(resource, error.code, str(error))
            except (Error, ControllerLost) as error:
                return answer(resource, self._code_of(error), str(error))
            return answer(resource, 0, None)

        def late(resource: AlteredResource) -> AlterConfigsResult:
            text = "the request timed out before the settings were changed: retry"
            return answer(resource, KafkaErrorCode.REQUEST_TIMED_OUT, text)

        return tuple(await self._one_by_one(resources, ALTER_TIMEOUT_MS, alter, late))

    async def _alter(
        self, resource: AlteredResource, validate_only: bool, is_replacing: bool
    ) -> None:
        """Change the settings of one resource. Raises Error, for example ConfigError."""
        match resource.resource_type:
            case ResourceType.TOPIC:
                if resource.name not in self._image.topics:
                    raise UnknownTopicOrPartitionError(f"topic {resource.name!r} does not exist")
                owner = znodes.topic_path(resource.name)
                path = znodes.topic_config_path(resource.name)
                defaults = self._settings.topic_defaults.as_texts()
            case ResourceType.BROKER:
                if resource.name not in {"", str(self.broker_id)}:
                    raise InvalidRequestError(
                        f"Unexpected broker id, expected {self.broker_id}, "
                        f"but received {resource.name}"
                    )
                owner = znodes.BROKER_CONFIGS
                path = znodes.broker_config_path(resource.name or znodes.ALL_BROKERS)
                defaults = {each: self._settings.value(each) for each in self._settings.names}
            case _:
                raise InvalidRequestError(f"Unknown resource type {resource.resource_type}")
        is_topic = resource.resource_type == ResourceType.TOPIC
        for _ in range(_TRIES):
            current, version = await self._read_settings(path)
            changed = changed_settings(
                current,
                resource.changes,
                is_replacing=is_replacing,
                type_of=_topic_setting_type if is_topic else type_of,
                defaults=defaults,
            )
            if is_topic:
                self._settings.topic_defaults.with_overrides(changed).check_consistency()
            else:
                check_dynamic(changed)
            if validate_only:
                return
            if changed == current or await self._write_settings(owner, path, changed, version):
                await self._apply(resource, changed)
                return
        raise BrokerNotAvailableError(
            f"{path}: settings not changed after {_TRIES} attempts, because other brokers changed "
            "them at the same time: retry"
        )

    async def _read_settings(self, path: str) -> tuple[dict[str, str], int | None]:
        """Return the settings and the version of their znode, None if it does not exist."""
        try:
            data, stat = await self._zk.get(path)
        except NoNodeError:
            return {}, None
        return znodes.decode_settings(path, data), stat.version

    async def _write_settings(
        self, owner: str, path: str, settings: Mapping[str, str], version: int | None
    ) -> bool:
        """Write settings. Returns false if another broker has changed them since `version`."""
        transaction = self._zk.transaction()
        transaction.check(owner, -1)
        if version is None:
            transaction.create(path, znodes.encode_config(settings))
        else:
            transaction.set_data(path, znodes.encode_config(settings), version)
        note = f"{znodes.CONFIG_CHANGES}/{znodes.CONFIG_CHANGE_PREFIX}"
        transaction.create(note, znodes.encode_config_change(path), sequence=True)
        results = await transaction.commit()
        if isinstance(results[0], NoNodeError):
            raise UnknownTopicOrPartitionError(f"{owner} does not exist")
        try:
            first_error_raised(results)
        except (BadVersionError, NodeExistsError, NoNodeError):
            return False
        await self._delete_old_notes()
        return True

    async def _delete_old_notes(self) -> None:
        names = sorted(await self._zk.get_children(znodes.CONFIG_CHANGES))
        paths = [f"{znodes.CONFIG_CHANGES}/{name}" for name in names[:100]]
        now_ms = self._clock.wall_ms()
        for path, stat in zip(paths, await self._reader.stats(paths), strict=True):
            if stat is not None and now_ms - stat.ctime > CHANGE_NOTE_MS:
                try:
                    await self._zk.delete(path)
                except NoNodeError:
                    continue

    async def _apply(self, resource: AlteredResource, settings: dict[str, str]) -> None:
        """Apply changed settings on this broker."""
        image = self._image
        if resource.resource_type == ResourceType.TOPIC:
            topic = image.topics[resource.name]
            image = decide.apply_topic(image, topic._replace(configs=settings))
        else:
            self._knows_broker_configs = False
        await self._publish(image)
        self._wake.set()  # the new settings can allow an unclean leader election
        self._log.info(
            "configs_changed",
            resource=resource.name,
            names=[each.name for each in resource.changes],
        )

    # ---- dynamic settings of brokers -----------------------------------------------------------

    async def _settle_as_controller(self, image: MetadataImage) -> MetadataImage:
        await self._update_broker_configs()  # elections depend on them
        return await super()._settle_as_controller(image)

    async def _publish(self, image: MetadataImage) -> bool:
        await self._update_broker_configs()
        return await super()._publish(image)

    async def _update_broker_configs(self) -> None:
        if not self._knows_broker_configs:
            self._knows_broker_configs = True
            try:
                await self._read_broker_configs()
            except BaseException:
                self._knows_broker_configs = False
                raise

    async def _read_broker_configs(self) -> None:
        found: list[dict[str, str]] = []
        for name in (str(self.broker_id), znodes.ALL_BROKERS):
            path = znodes.broker_config_path(name)
            await self._zk.exists(path, watch=self._on_broker_config)
            try:
                found.append((await self._read_settings(path))[0])
            except znodes.CorruptZnodeError as error:
                self._log.warning("znode_passed_over", path=error.path, problem=error.problem)
                found.append({})
        for problem in self._settings.set_dynamic(*found):
            self._log.warning("broker_config_ignored", error=str(problem))
        self._follow_defaults()

    def _on_broker_config(self, _event: WatchedEvent) -> None:
        self._knows_broker_configs = False
        self._wake.set()

    def _lose_registration(self, reason: str) -> None:
        super()._lose_registration(reason)
        self._knows_broker_configs = False  # the watches end with the session


def _topic_setting_type(name: str) -> Any:
    field_name(name)  # raises ConfigError for an unknown name
    return RULES[name].config_type
