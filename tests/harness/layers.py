"""The rules for imports between the folders of a package, which `tests/test_tidy.py` enforces.

Names are those of modules. Each rule has an example that breaks it, so that none can go quiet
after a folder is renamed.
"""

from collections.abc import Callable
from typing import NamedTuple

FLOORS = {
    "kbroker": "counters metadata produce security settings storage network controller "
    "replication coordinator groups transactions shares apis server __main__",
    "zkserver": "wire zab tree access requests storage config security zoo_tls zoo_config "
    "server tools __main__",
    "duolog_runtime": "system settings net disk security daemon",
    "duolog_protocol": "native zk batches broker kafka",
    "duolog_cluster": "security operations launch testing sim cli image demo __main__",
}
"""The folders of a package from the lowest one, and some modules. None imports a later one."""
CIRCLES = {
    "duolog": {"consumer", "producer"},
    "zkserver": {"server"},
    "kbroker.controller": {"active_controller"},
    "kbroker.groups.pure": {"classic"},
    "kbroker.storage": {"compaction", "repair", "state"},
    "duolog_cluster.cli": {"admin", "records"},
    "duolog_cluster.testing": {"faults", "isolation", "servers"},
}
"""The subfolders that import each other, or a module beside them that imports them. Add none."""

EVENT_LOOP = {"asyncio", "select", "selectors", "socket", "subprocess", "time", "uvloop"}
INPUT_OUTPUT = EVENT_LOOP | {
    "concurrent",
    "datetime",
    "io",
    "multiprocessing",
    "os",
    "pathlib",
    "secrets",
    "shutil",
    "signal",
    "tempfile",
    "threading",
}
PURE_MODULES = (
    "duolog_protocol",
    "duolog_runtime.version",
    "duolog.arguments",
    "duolog.backoff",
    "duolog.consumer_numbers",
    "duolog.delivery_errors",
    "kbroker.metadata",
    "kbroker.produce",
    "zkserver.access",
    "zkserver.requests",
    "zkserver.tree",
    "zkserver.wire",
    "zkserver.zab",
)
"""These, and all folders named `pure`, get clocks, files and randomness as arguments."""
IMPORT_HOOK = "duolog_protocol.compiled"
"""It reads files, but only as the import system does."""
_OF_EVERY_BROKER = (
    "kbroker.controller.dynamic_settings",
    "kbroker.controller.failure_detection",
    "kbroker.controller.registration",
)
_OWN = ("duolog", "duolog_protocol", "duolog_runtime", "kbroker", "zkserver")


def is_below(name: str, *modules: str) -> bool:
    return any(name == module or name.startswith(f"{module}.") for module in modules)


def is_pure(module: str) -> bool:
    return "pure" in module.split(".") or is_below(module, *PURE_MODULES)


def is_log_code(module: str) -> bool:
    """Such code blocks on files through the interface `Files`, in a thread."""
    is_storage = is_below(module, "kbroker.storage", "zkserver.storage")
    return is_storage and not is_below(module, "kbroker.storage.manager")


class Rule(NamedTuple):
    applies_to: Callable[[str], bool]
    forbids: Callable[[str, str], bool]
    """Gets the importing module and the imported one."""
    example: tuple[str, str]


def _order(package: str, example: tuple[str, str]) -> Rule:
    floors = [f"{package}.{name}" for name in FLOORS[package].split()]

    def floor(module: str) -> int:
        return next((at for at, name in enumerate(floors) if is_below(module, name)), -1)

    return Rule(
        lambda module: floor(module) >= 0, lambda module, name: floor(name) > floor(module), example
    )


def _only(folder: str, within: str, *allowed: str, example: tuple[str, str]) -> Rule:
    """Of the modules `within` a package or folder, `folder` may import only the allowed ones."""
    return Rule(
        lambda module: is_below(module, folder),
        lambda _, name: is_below(name, within) and not is_below(name, folder, *allowed),
        example,
    )


def _zkserver_folder(folder: str, module: str, wrong: str, *allowed: str) -> Rule:
    names = [f"zkserver.{name}" for name in ("wire", *allowed)]
    example = f"zkserver.{folder}.{module}", f"zkserver.{wrong}"
    return _only(f"zkserver.{folder}", "zkserver", *names, example=example)


RULES = {
    "broker's order": _order("kbroker", ("kbroker.network.limits", "kbroker.replication.replica")),
    "zkserver's order": _order("zkserver", ("zkserver.wire.txns", "zkserver.zab.leader")),
    "runtime's order": _order(
        "duolog_runtime", ("duolog_runtime.net.connection", "duolog_runtime.security.tls")
    ),
    "protocol's order": _order(
        "duolog_protocol", ("duolog_protocol.zk.paths", "duolog_protocol.broker.fields")
    ),
    "cluster's order": _order(
        "duolog_cluster", ("duolog_cluster.operations.plans", "duolog_cluster.testing.cluster")
    ),
    "zkserver's tree": _zkserver_folder("tree", "state", "zab.leader"),
    "zkserver's access": _zkserver_folder("access", "auth", "tree.state"),
    "zkserver's storage": _zkserver_folder("storage", "txnlog", "tree.state"),
    "zkserver's tools": _zkserver_folder(
        "tools", "check", "server.zk_server", "tree", "requests", "storage", "config", "zoo_config"
    ),
    "pure code does no I/O": Rule(
        lambda module: is_pure(module) and module != IMPORT_HOOK,
        lambda _, name: is_below(name, *INPUT_OUTPUT),
        ("kbroker.replication.pure.partition", "time"),
    ),
    "the protocol draws no random numbers": Rule(
        lambda module: is_below(module, "duolog_protocol"),
        lambda _, name: name == "random",
        ("duolog_protocol.frames", "random"),
    ),
    "pure code imports only pure code": Rule(
        is_pure,
        lambda _, name: is_below(name, *_OWN) and not is_pure(name),
        ("kbroker.groups.pure.group", "kbroker.coordinator.internal_topic"),
    ),
    "replication meets ZooKeeper only in control_plane": _only(
        "kbroker.replication",
        "kbroker.controller",
        "kbroker.controller.pure",
        "kbroker.controller.control_plane",
        example=("kbroker.replication.replica", "kbroker.controller.zk_calls"),
    ),
    "every broker's part needs no active controller": Rule(
        lambda module: is_below(module, *_OF_EVERY_BROKER),
        lambda _, name: is_below(name, "kbroker.controller.active_controller"),
        (
            "kbroker.controller.registration.registrar",
            "kbroker.controller.active_controller.topic_control",
        ),
    ),
    "logs use no event loop": Rule(
        is_log_code,
        lambda _, name: is_below(name, *EVENT_LOOP),
        ("kbroker.storage.log", "asyncio"),
    ),
    "logs know no other part of the broker": Rule(
        is_log_code,
        lambda _, name: is_below(name, "kbroker") and not is_log_code(name),
        ("kbroker.storage.log", "kbroker.metadata.topic_rules.topic_config"),
    ),
    "servers create no threads and no sockets": Rule(
        lambda module: is_below(module, "kbroker", "zkserver.server") and not is_log_code(module),
        lambda _, name: is_below(name, "threading", "socket", "concurrent"),
        ("kbroker.network.connections", "socket"),
    ),
    "the broker uses only the ZooKeeper client": _only(
        "kbroker",
        "duolog",
        "duolog.zk",
        "duolog.acls",
        example=("kbroker.controller.zk_calls", "duolog.producer.producer"),
    ),
    "the client is no daemon": Rule(
        lambda module: is_below(module, "duolog"),
        lambda _, name: is_below(name, "duolog_runtime.daemon", "duolog_runtime.disk"),
        ("duolog.brokers.connection", "duolog_runtime.disk.files"),
    ),
    "the console needs no command": _only(
        "duolog_console",
        "duolog_cluster.cli",
        example=("duolog_console.server", "duolog_cluster.cli.admin.topic"),
    ),
}
