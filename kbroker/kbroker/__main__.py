"""The `kbroker` command: reads the settings and runs a broker.

This module creates the objects through which the broker reads the time, accesses the file system,
runs work in other threads and gets random numbers. All other modules receive these objects as
arguments.
"""

import asyncio
import os
import random
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.compiled import is_compiled
from duolog_runtime.clocks import RealClock
from duolog_runtime.daemon.config import exit_on_config_error
from duolog_runtime.daemon.heap import reuse_large_buffers, set_survivors_aside, without_collections
from duolog_runtime.daemon.tasks import announce, refuse_optimized_python, run_daemon
from duolog_runtime.disk.executor import DiskExecutor, DiskThreads, QuickDisk
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.logs import DaemonLogs
from duolog_runtime.system import IS_WINDOWS
from duolog_runtime.version import VERSION

if TYPE_CHECKING:
    from .settings.broker_config import BrokerConfig

_COMPILE: Final = (
    "the broker was not compiled, so it runs more slowly: install a C compiler and Python's "
    "headers, run `uv cache clean duolog` or `pip cache remove duolog`, and reinstall duolog; "
    "running with DUOLOG_COMPILE=never hides this line"
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a broker until SIGINT or SIGTERM. Returns the exit status."""
    refuse_optimized_python()
    set_survivors_aside()  # before the large imports, which then need fewer collections
    from duolog_protocol.batches.walk_form import FORM

    from .settings.kafka_config import KafkaSettings, names_file, separate, unread_variables

    words = sys.argv[1:] if arguments is None else arguments
    given, flags, environ = exit_on_config_error("kbroker", lambda: separate(words, os.environ))
    given |= unread_variables(environ)
    settings = exit_on_config_error(
        "kbroker", lambda: KafkaSettings(given, has_kafka_defaults=names_file(words))
    )
    names = settings.spellings(flags, environ)

    def load() -> BrokerConfig:
        config = settings.load(flags, environ, opens_stores=True)
        settings.check_metadata_protection(config)
        return config

    config = exit_on_config_error("kbroker", load, f" ({FORM})", names)
    logs = DaemonLogs(config.log_level)
    logs.context = logs.context._replace(zk_options=("-z", config.zookeeper), setting_names=names)
    settings.report(logs.logger(service="kbroker"))
    usual_zookeeper = config.__dataclass_fields__["zookeeper"].default
    if settings.given.get("process.roles") and config.zookeeper == usual_zookeeper:
        advice = "to run a KRaft file without a separate zkserver, use `duolog server FILE`"
        logs.logger(service="kbroker").warning(
            "zkserver_required", zookeeper=config.zookeeper, advice=advice
        )
    return run_daemon(lambda _tasks, stop: serve(config, logs, stop), logs=logs, loop=config.loop)


async def serve(
    config: BrokerConfig,
    logs: DaemonLogs,
    stop: asyncio.Event,
    on_listening: Callable[..., Any] = announce,
) -> None:
    """Run a broker until `stop` is set. `on_listening` gets its addresses as keywords."""
    with without_collections():
        from .server.broker import Broker
        from .storage.directory.text_files import CLEAN_SHUTDOWN_FILE, META_PROPERTIES_FILE
        from .storage.manager.workers import JOURNAL

    may_compile = not IS_WINDOWS and os.environ.get("DUOLOG_COMPILE") != "never"
    if may_compile and not is_compiled():
        logs.logger(service="kbroker").warning("broker_interpreted", advice=_COMPILE)
    reuse_large_buffers()
    has_run = os.path.exists(f"{config.data}/{META_PROPERTIES_FILE}")
    if has_run and not os.path.exists(f"{config.data}/{CLEAN_SHUTDOWN_FILE}"):
        logs.open()  # later, its imports would compete with the recovery, while clients wait
    # While a thread computes, the event loop waits this long after each of its system calls.
    sys.setswitchinterval(0.0005)
    threads = DiskThreads(asyncio.get_running_loop(), config.data)

    def new_worker(name: str) -> DiskExecutor:
        return QuickDisk(threads.new(name)) if name == JOURNAL else threads.new(name)

    seed = None if config.seed == -1 else config.seed
    try:
        broker = Broker(
            config,
            RealFiles(),
            threads.new("disk"),
            clock=RealClock(),
            rng=random.Random(seed),
            log=logs.logger(service="kbroker"),
            version=VERSION,
            compaction=threads.new("compaction"),
            new_worker=new_worker,
            is_daemon=True,
        )
        _remove_copied_passwords(config)
        await broker.serve(
            stop,
            lambda: on_listening(
                service="kbroker",
                host=broker.host,
                port=broker.port,
                pid=os.getpid(),
                data=config.data,
                zookeeper=config.zookeeper,
            ),
        )
    finally:
        threads.close()


def _remove_copied_passwords(config: BrokerConfig) -> None:
    """Delete the file into which release 0.3.0 copied the passwords of JAAS at each start."""
    path = os.path.realpath(f"{config.data}/jaas-users")
    if path != os.path.realpath(config.sasl_users_file):
        with suppress(OSError):
            os.remove(f"{config.data}/jaas-users")


if __name__ == "__main__":
    sys.exit(main())
