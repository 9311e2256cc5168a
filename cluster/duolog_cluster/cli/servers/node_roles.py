"""Runs the roles of a node in this process, for `duolog server` and for the image."""

import asyncio
import re
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from duolog_protocol.errors import ConfigError, Error
from duolog_runtime.daemon.config import exit_on_config_error, is_loopback, require
from duolog_runtime.daemon.heap import without_collections
from duolog_runtime.daemon.tasks import announce, run_daemon
from duolog_runtime.logs import DaemonLogs
from duolog_runtime.settings.given import GivenSettings
from duolog_runtime.settings.problems import SettingErrors

from ...launch.arguments import kafka_name, topic_of
from ...launch.description import ClusterDescription, DataLayout

if TYPE_CHECKING:
    from kbroker.settings.broker_config import BrokerConfig

_BROKERS_WAIT_S: Final = 600
"""Maximum time that a topic of the start waits for the brokers of its replicas."""
_CREATE_TOPICS: Final = "KAFKA_CREATE_TOPICS"
_POLICY_AT_END: Final = "[:=](compact|delete)$"
_CONFIG_OPTION: Final = re.compile(r"\s+--config[=\s]\s*")
"""wurstmeister's image gives the cleanup policy to a shell, so further settings can follow it."""
_SPLIT_POLICY: Final = (
    "the comma has split a cleanup policy, so the previous topic gets only its first half: "
    f"separate the topics with semicolons, and set {_CREATE_TOPICS}_SEPARATOR=;"
)
_STARTED: Final = (
    "[KafkaServer id={}] started. Kafka Server started. Transitioning from RECOVERY to RUNNING."
)
"""The lines of Kafka's log for which Testcontainers and other tools wait."""


class NodeOptions(NamedTuple):
    """The arguments of the command. The image adds those of its variables."""

    given: GivenSettings
    flags: Sequence[str]
    environ: Mapping[str, str]
    topics: Sequence[str]
    is_image: bool = False
    guesses: Sequence[str] = ()
    serve_beside: Callable[[str, DaemonLogs, asyncio.Event], Coroutine[Any, Any, None]] | None = (
        None
    )
    """A further server on the host of an unsecured broker."""
    image_topics: Sequence[str] = ()
    """Elements of KAFKA_CREATE_TOPICS. Most images ignore it, so a mistake stops nothing."""
    has_kafka_defaults: bool = False
    """Whether the settings were written for Kafka, as a file or as the variables of its images."""


def _run_controller(given: GivenSettings, flags: Sequence[str], environ: Mapping[str, str]) -> int:
    from zkserver.__main__ import serve

    from ...launch.voters import controller_settings

    require(
        not flags,
        "process.roles",
        "controller",
        "a controller-only node takes no flags: use ZKSERVER_ variables instead",
    )
    config, core = _named_as_written(given, lambda: controller_settings(given, environ))
    logs, code = DaemonLogs(config.log_level), 0
    guess = f"this controller is a zkserver, and brokers connect to its port {config.port}"
    logs.logger(service="duolog").info("setting_assumed", assumption=guess)
    if not is_loopback(config.host) and not config.requires_authentication:
        reason = (
            "as in Kafka, the controller does not require authentication: restrict network access "
            "to it"
        )
        logs.logger(service="duolog").warning(
            "zkserver_exposed", host=config.host, port=config.port, reason=reason
        )

    def on_listening(**values: Any) -> None:
        announce(**values)
        print(_STARTED.format(given.get("node.id") or given["broker.id"]), file=sys.stderr)

    async def main(_tasks: asyncio.TaskGroup, stop: asyncio.Event) -> None:
        nonlocal code
        code = await serve(config, core, logs, stop, on_listening)

    return run_daemon(main, logs=logs, loop=config.loop) or code


def _named_as_written[T](
    given: GivenSettings, load: Callable[[], T], names: Mapping[str, str] = {}
) -> T:
    """Return `load()`, or exit with errors that name the user's own variables."""

    def renaming() -> T:
        problems = SettingErrors()
        with problems:
            return load()
        problems.check(given.origin_of)
        raise AssertionError("an error was collected")

    return exit_on_config_error("duolog", renaming, names=names)


def options_of(words: Sequence[str], environ: Mapping[str, str]) -> NodeOptions:
    """Parse the arguments. Raises ConfigError."""
    with without_collections():
        from kbroker.settings.kafka_config import names_file, separate, take_option

    texts, words = take_option("--topic", words)
    zk_ports, words = take_option("--zk-port", words)
    if zk_ports:
        environ = {**environ, "ZKSERVER_PORT": zk_ports[-1]}
    overrides, words = take_option("--override", words)
    for name, equals, value in (each.partition("=") for each in overrides):
        words.append(f"--override={kafka_name(name)}{equals}{value}")
    return NodeOptions(*separate(words, environ), texts, has_kafka_defaults=names_file(words))


def run_node(options: NodeOptions) -> int:
    """Run the servers of the roles in the options, and return the exit status."""
    with without_collections():
        from kbroker.__main__ import serve
        from kbroker.settings.broker_config import listener_security
        from kbroker.settings.kafka_config import KafkaSettings
        from zkserver.config import ServerConfig
        from zkserver.requests.config import CoreConfig

        from ...launch.data_check import require_whole_node
        from ...launch.node import Node, local_host
        from ...launch.start_topics import provide_topic_at
        from ...launch.topic_differences import TopicConflictError
        from ...launch.voters import roles_of

    given, flags, environ, texts, is_image, guesses, serve_beside, image_topics, _ = options
    if roles_of(given) == {"controller"}:
        return _run_controller(given, flags, environ)
    topics = [topic_of(each) for each in texts]
    settings = KafkaSettings(given, has_kafka_defaults=options.has_kafka_defaults)
    settings.fields.setdefault("ipv6_loopback", "true")
    # The node's zkserver writes to the same log, and some of its settings have the same names.
    of_zkserver = ServerConfig.__dataclass_fields__ | CoreConfig.__dataclass_fields__
    spellings = settings.spellings(flags, environ)
    names = {key: name for key, name in spellings.items() if key not in of_zkserver}
    node = _named_as_written(
        given, lambda: Node(settings, flags, environ, is_image=is_image), names
    )
    node.prepare_directories()  # before the daemon starts, an OSError is a one-line message
    ClusterDescription(data=node.broker.data).check_directory(DataLayout.NODE)
    if node.zk is not None and not node.zk[0].servers:
        require_whole_node(node.broker.data, node.zk[0].data_directory)
    first = next(iter(listener_security(node.broker).values()))
    rule = (
        "topics can only be created at startup if the first listener is PLAINTEXT: create them "
        "later, with credentials (see `duolog help topic create`)"
    )
    require(not topics or first.protocol == "PLAINTEXT", "topic", texts, rule)
    logs = DaemonLogs(node.broker.log_level)
    logs.context = logs.context._replace(setting_names=names)
    settings.report(logs.logger(service="kbroker"))
    for guess in (*guesses, *node.guesses):
        logs.logger(service="duolog").info("setting_assumed", assumption=guess)

    origins = {}
    for previous, text in pairwise(("", *image_topics)):
        try:
            is_split = text in ("compact", "delete") and re.search(_POLICY_AT_END, previous)
            require(not is_split, "topic", text, _SPLIT_POLICY)
            require(first.protocol == "PLAINTEXT", "topic", text, rule)
            topics.append(topic_of(_CONFIG_OPTION.sub(",", text)))
            origins[topics[-1].name] = {"variable": _CREATE_TOPICS}
        except ConfigError as error:
            reason = f"{_CREATE_TOPICS} contains {text!r}: {error.rule}"
            logs.logger().error("topic_not_created", topic=text, error=reason)

    async def main(tasks: asyncio.TaskGroup, stop: asyncio.Event) -> None:
        async def prepare(values: dict[str, Any]) -> None:
            wait_s = _BROKERS_WAIT_S if node.zk is None or node.zk[0].servers else 1
            for each in topics:
                try:
                    await provide_topic_at(local_host(values["host"]), values["port"], each, wait_s)
                except Error as error:
                    if stop.is_set():
                        return
                    is_refused = isinstance(error, TopicConflictError) and each.name not in origins
                    if is_refused or not is_image:
                        raise
                    # As in wurstmeister's image, this does not end a broker that serves clients.
                    log = logs.logger(**origins.get(each.name, {}))
                    log.error("topic_not_created", topic=each.name, error=str(error))
            announce(**values)
            if is_image:
                broker_id = node.broker.broker_id
                print(_STARTED.format(1001 if broker_id < 0 else broker_id), file=sys.stderr)

        async def serve_broker(config: BrokerConfig) -> None:
            await serve(config, logs, stop, lambda **values: tasks.create_task(prepare(values)))

        if serve_beside and not settings.is_secured(node.broker):
            host = next(iter(node.broker.opened_listeners().values())).host
            spare = tasks.create_task(serve_beside(host, logs, stop))
            await node.serve(tasks, logs, serve_broker)
            await spare
        else:
            await node.serve(tasks, logs, serve_broker)

    return run_daemon(main, logs=logs, loop=node.broker.loop)
