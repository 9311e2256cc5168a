"""The daemon `zkserver`.

    zkserver --port 2181 --data DIR

If the first argument is not a flag, it is either the path of a `zoo.cfg` or the name of an offline
tool (`zkserver.tools`). An argument with a dot or a slash counts as a path.

Exit codes: 0 after a normal stop, 1 if the server could not continue, 2 for invalid settings, a
port in use or an unusable data directory, 130 after a second signal.
"""

import asyncio
import os
import random
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import ConfigError, CorruptRecordError, DataDirectoryError
from duolog_protocol.remedies import Command, ManualPage
from duolog_runtime.clocks import RealClock
from duolog_runtime.daemon.config import (
    HelpRequested,
    exit_on_config_error,
    load_config,
    not_overridden,
)
from duolog_runtime.daemon.tasks import announce, refuse_optimized_python, run_daemon
from duolog_runtime.disk.executor import DiskThread
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.logs import DaemonLogs, Logger
from duolog_runtime.settings.problems import SettingErrors

from .config import ServerConfig
from .requests.config import CoreConfig
from .server.zk_server import ZkServer
from .storage.file_header import GROWTH_GUIDE, REMEDY
from .storage.recovery import ImportNeededError

if TYPE_CHECKING:
    from .zoo_config import ZooSettings

_DISK_CLOSE_S: Final = 1.0
"""The server has already waited for the disk. Jobs that still run hang, or are not needed."""

_QUORUM_WAIT_S: Final = 5.0
_QUORUM_ADVICE: Final = (
    "clients are refused until this server is in sync with a leader: start more than half of the "
    "voters on their own data directories, with the same `servers`, and check `duolog zk status`; "
    f"see {ManualPage('operate/zkserver-ensemble.md#check-the-ensemble')}"
)
_OTHER_VOTERS_ADVICE: Final = (
    ". Because of a reconfig, this server's data names other voters than its settings: {}. If "
    "they are gone, and the members in the settings serve clients without this server, move its "
    "data directory away and start it empty. Keep that directory, which may have the only copy "
    f"of some writes; see {ManualPage('operate/zkserver-members.md#replace-a-failed-server')}"
)
_TOOLS_HELP = """
Offline tools for the data directory of a stopped server (each accepts --help):

  zkserver check DIR            verify a data directory
  zkserver log dump FILE|DIR    print transactions
  zkserver snapshot dump|take   print a snapshot's contents, or take a snapshot
  zkserver import               create a data directory from ZooKeeper's files or an export
  zkserver set-aside            list or delete the records that a leader has replaced
  zkserver export DIR --json    print the whole state"""


async def serve(
    config: ServerConfig,
    core_config: CoreConfig,
    logs: DaemonLogs,
    stop: asyncio.Event,
    on_listening: Callable[..., None] = announce,
    on_started: Callable[[ZkServer], object] = lambda _: None,
    origins: Mapping[str, str] | None = None,
    config_file: str = "",
) -> int:
    """Run one server until `stop` is set or it fails. Returns the exit code.

    `origins` has the names under which the user gave settings, such as the keys of a `zoo.cfg`.
    `config_file` is the path of the settings file, for advice.
    """
    log = logs.logger(server_id=core_config.server_id)
    own_hosts = [each.host for each in config.members if each.server_id == core_config.server_id]
    if own_hosts and not config.peer_listen_on_all:
        from .server.own_address import wait_for_name

        await wait_for_name(own_hosts[0], stop, log)
        if stop.is_set():
            return 0
    disk = DiskThread(asyncio.get_running_loop(), "zkserver-disk")
    try:
        try:
            server = ZkServer(
                config,
                core_config,
                files=RealFiles(),
                disk=disk,
                clock=RealClock(),
                rng=random.SystemRandom(),
                log=log,
                on_halt=stop.set,
                is_daemon=True,
            )
        except ImportNeededError as error:
            reason = f"{error.problem}: {_import_advice(config, config_file)}"
            log.error("data_directory_refused", reason=reason if config.members else str(error))
            return 2
        except (DataDirectoryError, PermissionError, NotADirectoryError) as error:
            log.error("data_directory_refused", reason=str(error))
            return 2
        except CorruptRecordError as error:
            log.error("data_directory_refused", reason=f"{error}; {REMEDY}")
            return 2
        except ConfigError as error:
            log.error("start_refused", reason=str(_as_given(error, origins or {})))
            return 2
        try:
            await server.start()
            on_started(server)
            on_listening(
                service="zkserver",
                host=config.host,
                port=server.port,
                http_port=server.http_port,
                pid=os.getpid(),
                data=os.path.abspath(config.data_directory),
                **({} if server.tls_port is None else {"tls_port": server.tls_port}),
            )
            await _until_stopped(server, stop, log)
        except ConfigError as error:
            reason = str(_as_given(error, origins or {}))
            log.error("start_refused", reason=reason, errno=getattr(error, "errno", None))
            return 2
        finally:
            await server.stop()
        return 1 if server.failure else 0
    finally:
        disk.close(_DISK_CLOSE_S)


def _import_advice(config: ServerConfig, config_file: str) -> str:
    ids = ["--config", config_file]
    if not config_file:
        ids = ["--ensemble-id", str(config.ensemble_id or "NUMBER"), "--data", "DIR"]
    export = Command(("zkserver", "export", config.data_directory, "--json"))
    seed = Command(("zkserver", "import", *ids, "--server-id", "ID"))
    return (
        "every member of a new ensemble needs this data before it starts, or the others could "
        f"form a quorum without it. Save the output of {export}, and pass that file with "
        f"--from-json to {seed} on each member, including this one. If other members have already "
        f"run, or this server's ids are wrong, first read {GROWTH_GUIDE}"
    )


async def _until_stopped(server: ZkServer, stop: asyncio.Event, log: Logger) -> None:
    """Wait for `stop`, and explain it if the server has not found its first leader in time."""

    def warn() -> None:
        if not server.serving:
            advice = _QUORUM_ADVICE
            if server.peer_address_advice:
                advice = f"{server.peer_address_advice}. In any case, {advice}"
            if voters := server.unlisted_voters:
                advice += _OTHER_VOTERS_ADVICE.format(", ".join(map(str, voters)))
            log.warning("quorum_awaited", advice=advice)

    timer = asyncio.get_running_loop().call_later(_QUORUM_WAIT_S, warn)
    try:
        await stop.wait()
    finally:
        timer.cancel()


def main() -> None:
    """Entry point of the console script."""
    refuse_optimized_python()
    words = sys.argv[1:]
    if not words or words[0].startswith("-"):
        is_start = not {"-h", "--help", "--version"} & {*words}
        found = exit_on_config_error("zkserver", _settings_of_variables) if is_start else None
        sys.exit(run_server(words, os.environ, found))
    if not {".", "/"} & {*words[0]}:
        from .tools.cli import main as run_tool

        sys.exit(run_tool(words))
    from duolog_runtime.settings.properties import read_java_properties

    from .zoo_config import ZooSettings, unread_variables

    def load() -> ZooSettings:
        given = read_java_properties("file", words[0], checks_paths=True)
        return ZooSettings(given | unread_variables(os.environ), environ=os.environ)

    sys.exit(run_server(words[1:], os.environ, exit_on_config_error("zkserver", load), words[0]))


def _settings_of_variables() -> ZooSettings | None:
    """Return the security settings in the variables of ZooKeeper and the JVM, if there are any."""
    if not any(re.search("^ZOO|^ALLOW_ANON|OPT|FLAGS|ARGS", name) for name in os.environ):
        return None  # the usual start does not pay for the import
    from .zoo_config import security_of_variables

    return security_of_variables(os.environ)


def run_server(
    words: Sequence[str],
    environ: Mapping[str, str],
    zoo: ZooSettings | None = None,
    zoo_file: str = "",
) -> int:
    """Run a server until SIGINT or SIGTERM. Returns the exit code."""
    names = {}
    if zoo and (zoo_file or "data" in zoo.fields):  # else the settings are only the JVM's variables
        from .zoo_names import ADVISED

        names = not_overridden(ADVISED, words, environ, "ZKSERVER_")
    config, core_config = exit_on_config_error(
        "zkserver", lambda: _settings(words, environ, zoo), names=names
    )

    logs = DaemonLogs(config.log_level)
    logs.context = logs.context._replace(setting_names=names)
    if zoo:
        zoo.report(logs.logger())
    code = 0

    async def run(_tasks: asyncio.TaskGroup, stop: asyncio.Event) -> None:
        nonlocal code
        origins = _origins(words, environ, zoo)
        config_file = zoo_file or _toml_file(words)
        code = await serve(
            config, core_config, logs, stop, origins=origins, config_file=config_file
        )

    return run_daemon(run, logs=logs, loop=config.loop) or code


def _toml_file(words: Sequence[str]) -> str:
    """Return the value of the flag --config, or an empty string."""
    parts = [part for word in words for part in word.split("=", 1)]
    return parts[parts.index("--config") + 1] if "--config" in parts[:-1] else ""


def _settings(
    words: Sequence[str], environ: Mapping[str, str], zoo: ZooSettings | None
) -> tuple[ServerConfig, CoreConfig]:
    try:
        config, core_config = load_config(
            (ServerConfig, CoreConfig),
            words,
            environ,
            "ZKSERVER_",
            inherited=zoo.fields if zoo else {},
            internal=zoo.secrets if zoo else {},
        )
    except HelpRequested as request:
        raise HelpRequested(f"{request}\n{_TOOLS_HELP}") from None
    except ConfigError as error:
        raise _as_given(error, _origins(words, environ, zoo)) from None

    if zoo:
        is_member = bool(config.members)
        zoo.check_not_swapped(config.data_directory, core_config.server_id, is_member=is_member)
    return config, core_config


def _origins(
    words: Sequence[str], environ: Mapping[str, str], zoo: ZooSettings | None
) -> dict[str, str]:
    """Return ZooKeeper's names of the settings that no flag or variable of zkserver overrides."""
    return {} if zoo is None else not_overridden(zoo.origins, words, environ, "ZKSERVER_")


def _as_given(error: ConfigError, origins: Mapping[str, str]) -> ConfigError:
    """Return an error with the names of `origins`."""
    problems = SettingErrors()
    problems.add(error)
    try:
        problems.check(lambda field: origins.get(field, field))
    except ConfigError as renamed:
        return renamed
    return error


if __name__ == "__main__":
    main()
