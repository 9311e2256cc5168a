"""Handlers that describe and change the settings of topics, groups and this broker.

Source: Kafka `ConfigHelper`, `ConfigAdminManager`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from duolog_protocol.broker.admin_messages import (
    ALTER_CONFIGS,
    DESCRIBE_RESOURCES,
    AlterConfigsRequest,
    AlterConfigsResponse,
    AlterConfigsResult,
    AlteredResource,
    ConfigOperation,
    ConfigResource,
    ConfigSource,
    ConfigSynonym,
    ConfigType,
    DescribedConfig,
    DescribedResource,
    DescribeResourcesRequest,
    DescribeResourcesResponse,
    ResourceType,
)
from duolog_protocol.broker.cluster_messages import (
    LIST_CONFIG_RESOURCES,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
    ListedResource,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerError,
    ConfigError,
    InvalidRequestError,
    UnknownTopicOrPartitionError,
    UnsupportedVersionError,
)
from duolog_protocol.kafka.releases import KafkaRelease

from ..controller.broker_settings import RATES, BrokerSettings, documentation_of_all
from ..controller.control_plane import Administration, ControlPlane, require_metadata
from ..metadata import group_config
from ..metadata.setting_types import Rule, text_of
from ..metadata.topic_rules.topic_config import RULES, documentation
from ..metadata.topic_rules.topic_names import name_problem
from ..network.addresses import Addresses
from ..network.requests import Handler, RequestContext, route
from ..settings.broker_config import TOPIC_DEFAULTS
from ..settings.dynamic_changes import definition_of, type_of
from .log_level import ROOT, LogLevel

MAX_REPEATED_RESOURCES: Final = 100
_THROTTLES: Final = (*RATES, "replica.alter.log.dirs.io.max.bytes.per.second")
_WITHOUT_DEFAULT: Final = frozenset({"flush.ms", "retention.ms", "segment.jitter.ms", "segment.ms"})
"""Topic settings whose broker setting has the default null in Kafka, and so is no synonym."""


class ConfigApis:
    """Answers the requests that describe and change settings."""

    def __init__(
        self,
        control: ControlPlane,
        administration: Administration,
        settings: BrokerSettings,
        addresses: Addresses,
        log_level: LogLevel,
        release: KafkaRelease | None = None,
    ) -> None:
        """`addresses` has the id of this broker. A `release` limits the names of settings."""
        self._control = control
        self._administration = administration
        self._settings = settings
        self._addresses = addresses
        self._log_level = log_level
        self._release = release
        self.handlers: dict[int, Handler] = {
            **route(DESCRIBE_RESOURCES, self.on_describe_resources),
            **route(ALTER_CONFIGS, self.on_alter_configs),
            **route(LIST_CONFIG_RESOURCES, self.on_list_resources),
        }

    # ---- description ---------------------------------------------------------------------------

    def on_list_resources(
        self,
        context: RequestContext[ListConfigResourcesResponse],
        request: ListConfigResourcesRequest,
    ) -> None:
        """List the resources that have settings (KIP-1142)."""
        image = self._control.image
        brokers = [str(each) for each in image.brokers]
        names: dict[int, Iterable[str]] = {
            ResourceType.GROUP: image.group_configs,
            ResourceType.CLIENT_METRICS: (),
            ResourceType.BROKER_LOGGER: brokers,
            ResourceType.BROKER: brokers,
            ResourceType.TOPIC: image.topics,
        }
        kinds = dict.fromkeys(request.resource_types or names)
        if unknown := kinds.keys() - names.keys():
            raise UnsupportedVersionError(f"resource type {min(unknown)} does not exist")
        found = [ListedResource(name, int(kind)) for kind in kinds for name in names[kind]]
        context.answer(ListConfigResourcesResponse(0, tuple(found)))

    async def on_describe_resources(
        self, context: RequestContext[DescribeResourcesResponse], request: DescribeResourcesRequest
    ) -> None:
        """Describe settings: values, sources, types and documentation.

        Above `MAX_REPEATED_RESOURCES`, each resource is described once, so that a small request
        cannot fill the memory.
        """
        names = [x.name for x in request.resources if x.resource_type == ResourceType.TOPIC]
        if names:
            require_metadata(self._control.image)
        await self._control.catch_up(names)
        describe = self._describe_as_kafka if context.speaks_kafka else self._describe
        found: list[DescribedResource] = []
        topics = self._control.image.topics
        described: dict[object, tuple[DescribedConfig, ...]] = {}
        wanted: dict[tuple[int, str], ConfigResource] = {}
        for resource in request.resources:
            wanted.setdefault(resource[:2], resource)
        is_repetitive = len(request.resources) - len(wanted) > MAX_REPEATED_RESOURCES
        for resource in wanted.values() if is_repetitive else request.resources:
            kind, name = resource.resource_type, resource.name
            topic = topics.get(name) if kind == ResourceType.TOPIC else None
            # Tools describe all topics at once, and most of them have the same settings.
            key = (tuple(topic.configs.items()), resource.keys) if topic else resource
            try:
                if key not in described:
                    described[key] = tuple(describe(resource, request))
                found.append(DescribedResource(0, None, kind, name, described[key]))
            except BrokerError as error:
                found.append(DescribedResource(int(error.code), str(error), kind, name, ()))
        context.answer(DescribeResourcesResponse(tuple(found)))

    def _describe_as_kafka(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> Iterable[DescribedConfig]:
        if self._release and (error := self._release.refusal(resource.resource_type)):
            raise error
        shown = filter(_is_shown_by_kafka, self._describe(resource, request))
        return self._of_release(resource, shown)

    def _of_release(
        self, resource: ConfigResource, configs: Iterable[DescribedConfig]
    ) -> Iterable[DescribedConfig]:
        if self._release is None:
            return configs
        return [x for x in configs if self._release.has_setting(resource.resource_type, x.name)]

    def _describe(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> Iterable[DescribedConfig]:
        match resource.resource_type:
            case ResourceType.TOPIC:
                return self._describe_topic(resource, request)
            case ResourceType.BROKER if not resource.name:
                return self._describe_all_brokers(resource, request)
            case ResourceType.BROKER:
                self._check_broker(resource.name)
                return self._describe_broker(resource, request)
            case ResourceType.BROKER_LOGGER:
                self._check_broker(resource.name)
                source = int(ConfigSource.DYNAMIC_BROKER_LOGGER_CONFIG)
                return [
                    DescribedConfig(name, self._log_level.name, False, source, False, (), 0, None)
                    for name in _wanted([ROOT], resource)
                ]
            case ResourceType.GROUP:
                return self._describe_group(resource, request)
            case other:
                raise InvalidRequestError(f"Unsupported resource type: {other}")

    def _describe_topic(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> list[DescribedConfig]:
        problem = name_problem(resource.name)
        topic = self._control.image.topics.get(resource.name)
        if topic is None:
            if problem is not None:
                raise BrokerError(problem, KafkaErrorCode.INVALID_TOPIC_EXCEPTION)
            raise UnknownTopicOrPartitionError(f"topic {resource.name!r} does not exist")
        overrides = {
            name: _canonical(RULES[name].config_type, text)
            for name, text in topic.configs.items()
            if name in RULES
        }
        return self._describe_settings_of(overrides, topic.replicas_count, resource, request)

    def describe_topic_settings(
        self, overrides: Mapping[str, str], replicas_count: int
    ) -> tuple[DescribedConfig, ...]:
        """Return all settings of a topic that overrides the given ones."""
        resource = ConfigResource(int(ResourceType.TOPIC), "", None)
        request = DescribeResourcesRequest((), False, False)
        configs = self._describe_settings_of(overrides, replicas_count, resource, request)
        return tuple(self._of_release(resource, configs))

    def _describe_settings_of(
        self,
        overrides: Mapping[str, str],
        replicas_count: int,
        resource: ConfigResource,
        request: DescribeResourcesRequest,
    ) -> list[DescribedConfig]:
        defaults = self._settings.topic_defaults.as_texts()

        def synonyms(name: str) -> list[ConfigSynonym]:
            broker_name = TOPIC_DEFAULTS.get(name)
            found = self._settings.synonyms(broker_name, replicas_count) if broker_name else []
            if name in _WITHOUT_DEFAULT:
                found = [each for each in found if each.source != ConfigSource.DEFAULT_CONFIG]
            if name in overrides:
                own = ConfigSynonym(name, overrides[name], int(ConfigSource.TOPIC_CONFIG))
                return [own, *found]
            return found

        return _described(
            _wanted(defaults, resource),
            request,
            synonyms,
            default_of=defaults.__getitem__,
            type_of=lambda name: RULES[name].config_type,
            is_read_only=lambda _name: False,
            documents=documentation() if request.include_documentation else {},
        )

    def _describe_group(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> list[DescribedConfig]:
        if not resource.name:
            raise InvalidRequestError("the group id must not be empty")
        overrides = self._control.image.group_configs.get(resource.name, {})
        settings = {
            name: setting
            for name, setting in group_config.SETTINGS.items()
            if name in overrides or not setting.is_internal
        }

        def synonyms(name: str) -> list[ConfigSynonym]:
            source = int(ConfigSource.DYNAMIC_GROUP_CONFIG)
            own = [ConfigSynonym(name, overrides[name], source)] if name in overrides else []
            built_in = ConfigSynonym(
                f"group.{name}" if settings[name].bounds else name,
                settings[name].default,
                int(ConfigSource.DEFAULT_CONFIG),
            )
            return own + (self._settings.synonyms(f"group.{name}") or [built_in])

        return _described(
            _wanted(settings, resource),
            request,
            synonyms,
            default_of=lambda name: settings[name].default,
            type_of=lambda name: settings[name].rule.config_type,
            is_read_only=lambda _name: False,
            documents={name: each.documentation for name, each in settings.items()},
        )

    def _describe_broker(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> list[DescribedConfig]:
        self._settings.identify(self._addresses.broker_id)

        def synonyms(name: str) -> list[ConfigSynonym]:
            sources = self._settings.synonyms(name)
            if name in _THROTTLES:  # Kafka has no default
                return sources[:-1] or sources
            return sources

        def is_read_only(name: str) -> bool:
            definition = definition_of(name)
            return definition is None or not definition.is_dynamic

        return _described(
            _wanted(self._settings.names, resource),
            request,
            synonyms,
            default_of=lambda _name: None,
            type_of=type_of,
            is_read_only=is_read_only,
            documents=documentation_of_all() if request.include_documentation else {},
        )

    def _describe_all_brokers(
        self, resource: ConfigResource, request: DescribeResourcesRequest
    ) -> list[DescribedConfig]:
        """Describe the dynamic settings of all brokers; Kafka omits all other settings."""
        texts = self._settings.dynamic_default
        source = int(ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)
        return _described(
            _wanted(texts, resource),
            request,
            lambda name: [ConfigSynonym(name, texts[name], source)],
            default_of=texts.__getitem__,
            type_of=type_of,
            is_read_only=lambda _name: False,
            documents=documentation_of_all() if request.include_documentation else {},
        )

    def _check_broker(self, name: str) -> None:
        broker_id = self._addresses.broker_id
        if name != str(broker_id):
            raise InvalidRequestError(
                f"Unexpected broker id, expected {broker_id} or empty string, but received {name}"
            )

    # ---- changes -------------------------------------------------------------------------------

    async def on_alter_configs(
        self, context: RequestContext[AlterConfigsResponse], request: AlterConfigsRequest
    ) -> None:
        """Change settings. An error of one resource does not affect the others."""
        times_named = Counter([each[:2] for each in request.resources])
        single = tuple([each for each in request.resources if times_named[each[:2]] == 1])
        refused = self._refused_by_release(single)
        single = tuple([each for each in single if each[:2] not in refused])
        loggers = [each for each in single if each.resource_type == ResourceType.BROKER_LOGGER]
        others = tuple([x for x in single if x.resource_type != ResourceType.BROKER_LOGGER])
        altered = [self._alter_logger(each, request) for each in loggers]
        if others or not loggers:  # the level can also change while zkserver is unreachable
            altered += await self._administration.alter_configs(
                others, validate_only=request.validate_only, is_replacing=request.is_replacing
            )
        results = refused | {(each.resource_type, each.name): each for each in altered}
        context.answer(
            AlterConfigsResponse(
                tuple([results.get(each[:2]) or _repeated(each) for each in request.resources])
            )
        )

    def _refused_by_release(
        self, resources: Iterable[AlteredResource]
    ) -> dict[tuple[int, str], AlterConfigsResult]:
        found = {}
        for kind, name, changes in resources:
            names = (each.name for each in changes if each.operation != ConfigOperation.DELETE)
            if self._release and (error := self._release.refusal(kind, names)):
                found[kind, name] = AlterConfigsResult(int(error.code), str(error), kind, name)
        return found

    def _alter_logger(
        self, resource: AlteredResource, request: AlterConfigsRequest
    ) -> AlterConfigsResult:
        try:
            if request.is_replacing:
                raise InvalidRequestError(
                    "AlterConfigs cannot change a log level: use IncrementalAlterConfigs"
                )
            self._check_broker(resource.name)
            self._log_level.alter(resource, validate_only=request.validate_only)
        except BrokerError as error:
            return AlterConfigsResult(int(error.code), str(error), *resource[:2])
        return AlterConfigsResult(0, None, *resource[:2])


def _is_shown_by_kafka(config: DescribedConfig) -> bool:
    """Tools take a throttle that is described for one that is set."""
    return config.name not in _THROTTLES or config.source != ConfigSource.DEFAULT_CONFIG


def _repeated(resource: AlteredResource) -> AlterConfigsResult:
    code, text = KafkaErrorCode.INVALID_REQUEST, "Each resource must appear at most once."
    return AlterConfigsResult(int(code), text, resource.resource_type, resource.name)


def _wanted(names: Iterable[str], resource: ConfigResource) -> list[str]:
    """Return the settings that a request names, or all if it names none."""
    return [name for name in names if not resource.keys or name in resource.keys]


def _described(
    names: list[str],
    request: DescribeResourcesRequest,
    synonyms_of: Callable[[str], list[ConfigSynonym]],
    *,
    default_of: Callable[[str], str | None],
    type_of: Callable[[str], ConfigType],
    is_read_only: Callable[[str], bool],
    documents: Mapping[str, str],
) -> list[DescribedConfig]:
    found: list[DescribedConfig] = []
    for name in names:
        synonyms = synonyms_of(name)
        value = synonyms[0].value if synonyms else default_of(name)
        source = synonyms[0].source if synonyms else int(ConfigSource.DEFAULT_CONFIG)
        if value and source not in {ConfigSource.DEFAULT_CONFIG, ConfigSource.TOPIC_CONFIG}:
            value = _canonical(type_of(name), value)
        found.append(
            DescribedConfig(
                name,
                value,
                is_read_only(name),
                source,
                type_of(name) is ConfigType.PASSWORD,
                tuple(synonyms) if request.include_synonyms else (),
                int(type_of(name)),
                documents.get(name) if request.include_documentation else None,
            )
        )
    return found


def _canonical(config_type: ConfigType, text: str) -> str:
    """Return a value as Java prints it after parsing; an invalid value stays as it is."""
    try:
        value = Rule(config_type).parse("", text)
    except ConfigError:
        return text
    if isinstance(value, float) and 0 < abs(value) < float("inf") and not 1e-3 <= abs(value) < 1e7:
        from decimal import Decimal

        digits, _, exponent = f"{Decimal(repr(value)).normalize():E}".partition("E")
        return f"{digits if '.' in digits else digits + '.0'}E{int(exponent)}"
    return text_of(value)
