"""`duolog server`: run a broker and its zkserver in one process.

This is the default command of duolog's container image.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from duolog_protocol.errors import Error
from duolog_runtime.config import exit_on_config_error, is_loopback, load_config, require
from duolog_runtime.given import GivenSettings
from duolog_runtime.heap import set_survivors_aside, without_collections
from duolog_runtime.logs import DaemonLogs
from duolog_runtime.problems import Problems
from duolog_runtime.tasks import announce, refuse_optimized_python, run_daemon

from ...launch import image_settings
from ...launch.image_registry import is_registry, registry_settings

if TYPE_CHECKING:
    import argparse

    from kbroker.config import BrokerConfig

T = TypeVar("T")
_BOTH: Final = (
    "no variable tells the role of this container, so it serves Kafka's and ZooKeeper's clients; "
    "a KAFKA_ or ZOO_ variable selects one"
)
_BROKERS_WAIT_S: Final = 600
"""Maximum time that a topic of the start waits for the brokers of its replicas."""
_STARTED: Final = (
    "[KafkaServer id={}] started. Kafka Server started. Transitioning from RECOVERY to RUNNING."
)
"""The lines of Kafka's log for which Testcontainers and other tools wait."""


def _parser() -> argparse.ArgumentParser:
    """Describe the arguments for help and completion. A start does not pay for argparse."""
    from ..common import parser
    from .start_options import add_start_options

    found = parser(
        "server",
        "Run a broker and its zkserver in one process, until Ctrl-C:\n\n"
        "  duolog server --data DIR --topic orders:3\n\n"
        "With controller.quorum.voters, several such processes form a cluster. With\n"
        "zookeeper.connect or process.roles=broker, the process runs only the broker, and with\n"
        "process.roles=controller only the zkserver. The flags and variables of\n"
        "`kbroker --help` apply, and the variables of `zkserver --help`.",
    )
    found.add_argument("file", nargs="?", metavar="FILE", help="server.properties, before flags")
    found.add_argument("--data", metavar="DIR", help="data directory of both servers")
    found.add_argument("--port", metavar="PORT", help="port of the broker (default 9092)")
    found.add_argument("--zk-port", metavar="PORT", help="port of the zkserver (default: any)")
    add_start_options(found)
    found.add_argument(
        "--image",
        action="store_true",
        help="read the variables of the images of Kafka, ZooKeeper and the schema registry, and "
        "listen on all interfaces",
    )
    return found


def run(words: Sequence[str]) -> int:
    """Serve until SIGINT or SIGTERM, and return the exit status."""
    if {"-h", "--help"} & {*words}:
        _parser().parse_args(["--help"])
    refuse_optimized_python()
    set_survivors_aside()
    if "--image" not in words:
        return _run_node(words, os.environ, is_image=False)
    words = [each for each in words if each != "--image"]
    environ = {
        key: text for key, text in os.environ.items() if image_settings.DATA.get(key) != text
    }
    if is_registry(environ):
        return _run_registry(words, environ)
    if not image_settings.is_zookeeper(environ):
        return _run_node(words, environ, is_image=True)
    from zkserver.__main__ import run_server
    from zkserver.zoo_config import ZooSettings

    given = image_settings.zookeeper_settings(environ)
    return run_server(words, environ, ZooSettings(given, "0.0.0.0", environ))


def _run_registry(words: Sequence[str], environ: Mapping[str, str]) -> int:
    from ..scripts.arguments import properties_of
    from . import registry

    settings = registry_settings(environ)
    options = registry._parser().parse_args([*settings.flags, *words])
    properties_of(options, settings.properties)
    log = DaemonLogs("info").logger(service="duolog")
    if settings.without_effect:
        log.info("settings_without_effect", names=settings.without_effect)
    if any(each.startswith("sasl.") for each in settings.properties):
        advice = "each request must carry a user of the brokers, with HTTP Basic"
        log.warning("registry_login_unused", advice=advice)
    return registry.serve_with(options)


def _run_controller(given: GivenSettings, flags: Sequence[str], environ: Mapping[str, str]) -> int:
    from zkserver.__main__ import serve

    from ...launch.voters import controller_settings

    require(not flags, "process.roles", "controller", "takes no flags: use ZKSERVER_ variables")
    config, core = _named_as_written(given, lambda: controller_settings(given, environ))
    logs, code = DaemonLogs(config.log_level), 0
    guess = f"this controller is a zkserver, and brokers connect to its port {config.port}"
    logs.logger(service="duolog").info("setting_assumed", assumption=guess)
    if not is_loopback(config.host) and not config.requires_authentication:
        reason = "as in Kafka, the controller needs no login: restrict the network"
        logs.logger(service="duolog").warning("zkserver_exposed", host=config.host, reason=reason)

    def on_listening(**values: Any) -> None:
        announce(**values)
        print(_STARTED.format(given.get("node.id") or given["broker.id"]), file=sys.stderr)

    async def main(_tasks: asyncio.TaskGroup, stop: asyncio.Event) -> None:
        nonlocal code
        code = await serve(config, core, logs, stop, on_listening)

    return run_daemon(main, logs=logs, loop=config.loop) or code


def _named_as_written(given: GivenSettings, load: Callable[[], T]) -> T:
    """Return `load()`, or exit with errors that name the user's own variables."""

    def renaming() -> T:
        problems = Problems()
        with problems:
            return load()
        problems.check(given.origin_of)
        raise AssertionError("an error was collected")

    return exit_on_config_error("duolog", renaming)


def _run_node(words: Sequence[str], environ: Mapping[str, str], *, is_image: bool) -> int:
    with without_collections():
        from kbroker.__main__ import serve
        from kbroker.config import listener_security
        from kbroker.settings.kafka_config import (
            KafkaSettings,
            separate,
            take_option,
            unread_variables,
        )

        from ...launch.node import Node, local_host
        from ...launch.voters import roles_of
        from ...testing.arguments import kafka_name, topic_of
        from .start_options import create_topic_at

    texts, words = take_option("--topic", words)
    zk_ports, words = take_option("--zk-port", words)
    if zk_ports:
        environ = {**environ, "ZKSERVER_PORT": zk_ports[-1]}
    overrides, words = take_option("--override", words)
    for name, equals, value in (each.partition("=") for each in overrides):
        words.append(f"--override={kafka_name(name)}{equals}{value}")
    given, flags, environ = separate(words, environ)
    may_be_zookeeper = is_image and not given and image_settings.has_no_settings(environ)
    guesses = [_BOTH] if may_be_zookeeper else []
    if is_image:
        given = image_settings.kafka_settings(environ, given, guesses)
        texts += image_settings.topics(environ)
    else:
        given |= unread_variables(environ)
    if roles_of(given) == {"controller"}:
        return _run_controller(given, flags, environ)
    topics = [topic_of(each) for each in texts]
    settings = KafkaSettings(given)
    settings.fields.setdefault("ipv6_loopback", "true")
    node = _named_as_written(given, lambda: Node(settings, flags, environ, is_image=is_image))
    first = next(iter(listener_security(node.broker).values()))
    rule = "needs a first listener with PLAINTEXT: use `duolog topic create` with a login"
    require(not topics or first.protocol == "PLAINTEXT", "topic", texts, rule)
    logs = DaemonLogs(node.broker.log_level)
    settings.report(logs.logger(service="kbroker"))
    for guess in (*guesses, *node.guesses):
        logs.logger(service="duolog").info("setting_assumed", assumption=guess)

    async def main(tasks: asyncio.TaskGroup, stop: asyncio.Event) -> None:
        async def prepare(values: dict[str, Any]) -> None:
            wait_s = _BROKERS_WAIT_S if node.zk is None or node.zk[0].servers else 1
            for each in topics:
                try:
                    await create_topic_at(local_host(values["host"]), values["port"], each, wait_s)
                except Error as error:
                    if stop.is_set():
                        return
                    if not is_image:
                        raise
                    # As in wurstmeister's image, this does not end a broker that serves clients.
                    logs.logger().error("topic_not_created", topic=each.name, error=str(error))
            announce(**values)
            if is_image:
                broker_id = node.broker.broker_id
                print(_STARTED.format(1001 if broker_id < 0 else broker_id), file=sys.stderr)

        async def serve_broker(config: BrokerConfig) -> None:
            await serve(config, logs, stop, lambda **values: tasks.create_task(prepare(values)))

        if may_be_zookeeper and not settings.is_secured(node.broker):
            host = next(iter(node.broker.opened_listeners().values())).host
            spare = tasks.create_task(_serve_zookeeper(environ, host, logs, stop))
            await node.serve(tasks, logs, serve_broker)
            await spare
        else:
            await node.serve(tasks, logs, serve_broker)

    return run_daemon(main, logs=logs, loop=node.broker.loop)


async def _serve_zookeeper(
    environ: Mapping[str, str], host: str, logs: DaemonLogs, stop: asyncio.Event
) -> None:
    """Run a zkserver for other containers, apart from that of the broker.

    The ZooKeeper service of many Compose files has no variables, and so has a minimal Kafka
    service. The broker continues if this server fails.
    """
    from zkserver.__main__ import serve
    from zkserver.config import ServerConfig
    from zkserver.core.config import CoreConfig
    from zkserver.zoo_config import ZooSettings

    zoo = ZooSettings(image_settings.zookeeper_settings(environ), host, environ)
    zoo.report(logs.logger())
    settings = load_config(
        (ServerConfig, CoreConfig),
        (),
        {},
        "ZKSERVER_",
        inherited=zoo.fields,
        internal=zoo.secrets,
    )
    own_stop = asyncio.Event()  # a failed server sets it
    stopping = asyncio.ensure_future(stop.wait())
    stopping.add_done_callback(lambda _: own_stop.set())
    await serve(*settings, logs, own_stop, lambda **_: None)
    stopping.cancel()
