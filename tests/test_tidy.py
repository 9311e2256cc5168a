"""Rules for the source that a program can check: layers, forbidden calls, file length, links."""

from __future__ import annotations

import ast
import gc
import re
import tomllib
from collections import Counter
from fnmatch import fnmatch
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

from duolog_protocol import compiled
from tests.harness.source_tree import source_files

ROOT = Path(__file__).resolve().parents[1]
PACKAGES = {
    "duolog_protocol": ("protocol", set[str]()),
    "duolog_runtime": ("runtime", {"duolog_protocol"}),
    "duolog": ("client", {"duolog_protocol", "duolog_runtime"}),
    "zkserver": ("zkserver", {"duolog_protocol", "duolog_runtime"}),
    "kbroker": ("kbroker", {"duolog_protocol", "duolog_runtime", "duolog"}),
    "duolog_registry": ("registry", {"duolog_protocol", "duolog_runtime", "duolog"}),
    "duolog_cluster": (
        "cluster",
        {"duolog_protocol", "duolog_runtime", "duolog", "zkserver", "kbroker", "duolog_registry"},
    ),
    "duolog_console": (
        "console",
        {"duolog_protocol", "duolog_runtime", "duolog", "duolog_registry", "duolog_cluster"},
    ),
}
IMPURE = {
    *("asyncio", "concurrent", "datetime", "io", "multiprocessing", "os", "pathlib", "random"),
    *("secrets", "select", "selectors", "shutil", "signal", "socket", "subprocess", "tempfile"),
    *("threading", "time", "uvloop"),
}
# Pure cores receive their random source as an argument, and need `random` for its type.
IMPURE_CORE = IMPURE - {"random"}
# Storage blocks on files through the interface `Files`; it uses no event loop, socket or clock.
IMPURE_STORAGE = {"asyncio", "selectors", "select", "socket", "subprocess", "time", "uvloop"}
# Pure folders receive everything that they need from outside as an argument.
PURE = {
    *("core", "zab", "tree", "access"),  # `core` exists in client too
    *("partitions", "groups", "transactions", "controller", "coordinator_common", "shares"),
}
IMPORT_HOOK = "compiled.py"
"""Module of the protocol's package that reads files only as the import system does."""
ZKSERVER_MODULES = {"config", "metrics", "security"}
"""Modules of zkserver outside its folders that `server` may import."""
ALLOWED_IMPORTS: dict[str, dict[str, set[str]]] = {
    "zkserver": {
        "zab": set(),
        "tree": set(),
        "access": set(),
        "core": {"zab", "tree", "access"},
        "storage": set(),
        "server": {"zab", "tree", "access", "core", "storage", *ZKSERVER_MODULES},
        "tools": {"tree", "core", "storage", "config", "zoo_config"},
    },
    "kbroker": {
        "access": set(),
        "partitions": set(),
        "coordinator_common": set(),
        "groups": {"partitions", "coordinator_common", "controller"},
        "shares": set(),
        "transactions": {"coordinator_common"},
        "controller": {"partitions"},
        "storage": set(),
        "security": {"access"},
        "settings": {"config", "security", "access", "partitions", "controller", "groups", "oauth"},
        "server": {
            *("partitions", "groups", "transactions", "controller", "coordinator_common"),
            *("shares", "storage"),
            *("access", "config", "security", "settings", "oauth"),
        },
    },
}
"""Folder of a daemon -> folders and modules of the same package that it may import."""
FOLDER_ORDER = {
    "kbroker.server": (
        *(
            "network",
            "logs",
            "control",
            "replication",
            "cleanup",
            "controlled_shutdown",
            "fast_paths",
            "coordinators",
            "apis",
            "metrics",
        ),
        *("later_apis", "loading", "replica_parts", "running_broker", "broker"),
    ),
    "duolog_cluster": (
        *("security", "operations", "launch", "testing", "sim", "cli", "image"),
        *("demo", "__main__", "__init__"),
    ),
    "duolog_protocol": ("zk", "quorum", "batches", "broker", "kafka"),
}
"""A folder imports only those before it. Modules that are not listed come first."""
COORDINATION_CLIENT = {"duolog", "duolog.zk", "duolog.core"}
TEST_DATA = ROOT / "tests" / "data"
LAZY = {"structlog", "rich", "cramjam", "prometheus_client", "argparse", "difflib"}
MAX_LINES = 650
CODECS = (
    "protocol/duolog_protocol/*",
    "kbroker/*/fast_paths/kafka_*",
    "kbroker/*/fast_paths/native_*",
)
"""Patterns of the files that build messages from bytes, field by field."""


def sources(package: str) -> list[Path]:
    folder = ROOT / PACKAGES[package][0] / package
    return sorted(folder.rglob("*.py"))


@cache
def parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


@pytest.fixture(scope="module", autouse=True)
def syntax_trees():
    """Keep millions of nodes away from the garbage collector, here and in all later tests."""
    gc.disable()
    yield
    parsed.cache_clear()
    gc.enable()


@cache
def imports(path: Path, *, top_level_only: bool = False) -> set[str]:
    """Return the full names of all modules that a file imports, including local imports."""
    is_read_once = path.is_relative_to(ROOT / "tests")
    tree = ast.parse(path.read_text()) if is_read_once else parsed(path)
    nodes = tree.body if top_level_only else ast.walk(tree)

    names: set[str] = set()
    for node in nodes:
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= _imported_from(path, node)
    return names


def _imported_from(path: Path, node: ast.ImportFrom) -> set[str]:
    module = node.module or ""
    if node.level:
        inside = path.relative_to(ROOT).parts[1:-1]
        parent = inside[: len(inside) - node.level + 1]
        module = ".".join([*parent, module] if module else parent)
    # `from .. import storage` imports a module; in `from ..storage import log`, `log` may be one.
    return {module} | {f"{module}.{alias.name}" for alias in node.names}


def is_below(name: str, module: str) -> bool:
    return name == module or name.startswith(f"{module}.")


def test_all_forms_of_imports_are_found() -> None:
    path = ROOT / "kbroker/kbroker/controller/example.py"
    text = """
def inside():
    from .. import storage
    from ..server.apis import Apis
    from .znodes import TOPICS
import os.path
"""
    names = set[str]()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.ImportFrom):
            names |= _imported_from(path, node)
    assert {"kbroker.storage", "kbroker.server.apis", "kbroker.controller.znodes"} <= names


@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_packages_import_only_lower_layers(package: str) -> None:
    allowed = PACKAGES[package][1] | {package}
    for path in sources(package):
        ours = {name.split(".")[0] for name in imports(path)} & PACKAGES.keys()
        assert ours <= allowed, f"{path.relative_to(ROOT)} imports {sorted(ours - allowed)}"


@pytest.mark.slow
def test_the_console_does_not_import_the_commands() -> None:
    for path in sources("duolog_console"):
        assert not any(name.startswith("duolog_cluster.cli") for name in imports(path)), path


@pytest.mark.slow
def test_untyped_options_stay_in_the_module_of_their_command() -> None:
    """mypy accepts any attribute of a Namespace, so it cannot check another module's use."""
    paths = sources("duolog_cluster")
    untyped = {
        f"{module_name(path)}.{node.name}"
        for path in paths
        for node in parsed(path).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
        and "argparse.Namespace" in ast.unparse(node)
        and not node.name.endswith("Parser")
    }
    assert "duolog_cluster.cli.zk.verbs.ls" in untyped
    for path in paths:
        by_alias = {name.rpartition(".")[2]: name for name in imports(path)}
        used = {
            f"{by_alias.get(node.value.id)}.{node.attr}"
            for node in ast.walk(parsed(path))
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name)
        }
        assert not untyped & (imports(path) | used), path.relative_to(ROOT)


@pytest.mark.slow
def test_one_package_asks_for_the_platform() -> None:
    asks = re.compile(
        r"sys\.platform|import (fcntl|resource)\b|/proc/|(has|get)attr\((os|time),"
        r"|add_signal_handler|start_new_session|/bin/sh"
    )
    found = {x.parent for each in PACKAGES for x in sources(each) if asks.search(x.read_text())}
    home = ROOT / "runtime/duolog_runtime/system"
    assert found == {home, home / "windows"}


@pytest.mark.slow
def test_kbroker_uses_only_the_zookeeper_client() -> None:
    for path in sources("kbroker"):
        ours = {name for name in imports(path) if name.split(".")[0] == "duolog"}
        assert all(
            name in COORDINATION_CLIENT
            or name.startswith(("duolog.zk.", "duolog.acls", "duolog.core.zk"))
            for name in ours
        ), f"{path.relative_to(ROOT)} imports {sorted(ours)}"


@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_protocol_and_pure_folders_are_pure(package: str) -> None:
    for path in sources(package):
        names = {name.split(".")[0] for name in imports(path)}
        where = path.relative_to(ROOT)
        if package == "duolog_protocol" and path.name != IMPORT_HOOK:
            assert not names & IMPURE, f"{where} imports {sorted(names & IMPURE)}"
        elif PURE & set(where.parts):
            assert not names & IMPURE_CORE, f"{where} imports {sorted(names & IMPURE_CORE)}"


def calls_open(path: Path) -> bool:
    return "open(" in path.read_text() and any(
        isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "open"
        for node in ast.walk(parsed(path))
    )


@pytest.mark.parametrize("package", PACKAGES)
def test_files_are_opened_through_the_file_interface(package: str) -> None:
    for path in sources(package):
        parts = path.relative_to(ROOT).parts
        is_protocol = package == "duolog_protocol" and path.name != IMPORT_HOOK
        if is_protocol or (PURE | {"storage", "server"}) & set(parts):
            assert not calls_open(path), f"{path.relative_to(ROOT)} calls open()"


@pytest.mark.slow
@pytest.mark.parametrize("package", ALLOWED_IMPORTS)
def test_folders_import_only_allowed_folders(package: str) -> None:
    allowed = ALLOWED_IMPORTS[package]
    for path in sources(package):
        where = path.relative_to(ROOT)
        if len(where.parts) == 3:  # a module outside the folders, such as `config`
            continue
        here = where.parts[2]
        ours = {name.split(".")[1] for name in imports(path) if name.startswith(f"{package}.")}
        assert ours <= allowed[here] | {here}, f"{where} imports {sorted(ours - allowed[here])}"
        if here == "storage":
            impure = {name.split(".")[0] for name in imports(path)} & IMPURE_STORAGE
            assert not impure, f"{where} imports {sorted(impure)}"


@pytest.mark.slow
@pytest.mark.parametrize("parent", FOLDER_ORDER)
def test_folders_import_only_earlier_folders(parent: str) -> None:
    folders = [f"{parent}.{each}" for each in FOLDER_ORDER[parent]]

    def rank(name: str) -> int:
        return next((at for at, each in enumerate(folders) if is_below(name, each)), -1)

    for path in sources(parent.partition(".")[0]):
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts[1:])
        if is_below(module, parent):
            later = sorted(name for name in imports(path) if rank(name) > rank(module))
            assert not later, f"{module} imports {later}"


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts[1:]).removesuffix(".__init__")


def imported_modules(path: Path, modules: set[str]) -> set[str]:
    """Return those of `modules` that a file imports. `from . import x` counts only for `x`."""
    found = set()
    for node in ast.walk(parsed(path)):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            source, *names = sorted(_imported_from(path, node), key=len)
            found |= {name if name in modules else source for name in names}
    found |= {*re.findall(r'import_module\("([\w.]+)"', path.read_text())}
    return found & modules


@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_modules_do_not_import_each_other_in_a_circle(package: str) -> None:
    """Imports by name, inside functions and under `TYPE_CHECKING` count too."""
    paths = {module_name(path): path for path in sources(package)}
    modules = set(paths)
    graph = {name: imported_modules(path, modules) for name, path in paths.items()}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        pytest.fail(" imports ".join(reversed(error.args[1])))


@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_no_class_name_occurs_twice_in_a_package(package: str) -> None:
    counts = Counter(
        node.name
        for path in sources(package)
        for node in parsed(path).body
        if isinstance(node, ast.ClassDef)
    )
    repeated = {name for name, count in counts.items() if count > 1}
    assert not repeated


@pytest.mark.parametrize("package", PACKAGES)
def test_only_codecs_build_named_tuples_without_their_class(package: str) -> None:
    """`tuple.__new__` is faster than the class, but hides the fields from readers and mypy."""
    for path in sources(package):
        where = path.relative_to(ROOT).as_posix()
        if not any(fnmatch(where, pattern) for pattern in CODECS):
            assert not re.search(r"tuple\.__new__|\bnew_tuple\b", path.read_text()), where


@pytest.mark.slow
def test_the_modules_of_every_broker_do_not_import_those_of_the_controller() -> None:
    for path in sources("kbroker"):
        if "every_broker" in path.parts:
            assert not [x for x in imports(path) if ".active_controller" in x], path


@pytest.mark.slow
def test_the_daemon_does_not_import_the_offline_tools() -> None:
    """The tools in turn import neither the server nor asyncio."""
    for path in sources("zkserver"):
        where = path.relative_to(ROOT)
        names = imports(path)
        if "tools" in where.parts:
            banned = {name for name in names if name.startswith(("zkserver.server", "asyncio"))}
            assert not banned, f"{where} imports {sorted(banned)}"
        else:
            at_once = imports(path, top_level_only=True)
            known = at_once if path.name == "__main__.py" else names
            assert not any(is_below(name, "zkserver.tools") for name in known), where


@pytest.mark.slow
@pytest.mark.parametrize("package", PACKAGES)
def test_slow_modules_are_imported_on_first_use(package: str) -> None:
    for path in sources(package):
        names = {name.split(".")[0] for name in imports(path, top_level_only=True)}
        if package == "duolog_cluster" and {"cli", "scripts", "kafka_tools.py", "demo.py"} & {
            *path.parts
        }:
            continue
        assert not names & LAZY, f"{path.relative_to(ROOT)} imports {sorted(names & LAZY)} at once"


@pytest.mark.slow
def test_no_other_module_assigns_the_attributes_of_a_log() -> None:
    """A log is recognized by the name `log`, or by an attribute that only `Log` has."""

    def assigned(path: Path) -> set[tuple[str, str]]:
        return {
            (ast.unparse(node.value), node.attr)
            for node in ast.walk(parsed(path))
            if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
        }

    home = ROOT / "kbroker/kbroker/storage/log.py"
    names = {name for owner, name in assigned(home) if owner == "self"}
    unique = {"durable_end_offset", "missing_from", "offline", "checkpointed", "maintenance"}
    assert unique <= names
    for path in sources("kbroker") + sources("duolog_cluster"):
        for owner, name in assigned(path):
            is_log = re.search(r"log$|logs\[.*\]$", owner) or (name in unique and owner != "self")
            assert not (is_log and name in names), f"{path.relative_to(ROOT)}: {owner}.{name}"


@pytest.mark.slow
def test_one_module_of_zkserver_removes_and_shortens_files() -> None:
    methods = {"unlink", "truncate", "ftruncate", "rename", "rmdir", "rmtree", "O_TRUNC"}
    functions = re.compile(
        r"\bos\.(remove|replace)|\bshutil\b|\bopen\(.*[\"']w|\.write_(bytes|text)"
    )
    users = {
        path.name
        for path in sources("zkserver")
        if functions.search(path.read_text())
        or any(isinstance(n, ast.Attribute) and n.attr in methods for n in ast.walk(parsed(path)))
    }
    assert users == {"removal.py"}


@pytest.mark.slow
def test_servers_create_no_threads_and_no_sockets() -> None:
    banned = {"threading", "socket", "concurrent"}
    for package in ("zkserver", "kbroker"):
        for path in sources(package):
            if "server" in path.parts:
                names = {name.split(".")[0] for name in imports(path)}
                assert not names & banned, f"{path.relative_to(ROOT)}: {sorted(names & banned)}"


@pytest.mark.slow
def test_one_function_connects_to_other_brokers() -> None:
    name = "duolog_runtime.connection.connect"
    users = {path.name for path in sources("kbroker") if name in imports(path)}
    assert users == {"dialer.py", "zk_access.py"}


def test_the_source_files_exclude_what_tools_have_written(tmp_path: Path) -> None:
    (tmp_path / ".gitignore").write_text("build/\n*.pyc\n")
    for name in ("a/b.py", "a/b.pyc", "a/build/c.py", ".git/HEAD", "env/pyvenv.cfg", "env/d/e.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert source_files(tmp_path) == [tmp_path / ".gitignore", tmp_path / "a/b.py"]


@pytest.mark.slow
def test_compiled_modules_name_the_causes_of_errors_without_from() -> None:
    """mypyc drops `from`, and the broker decides by `__cause__` whether a sync has failed."""
    for module in compiled.modules({x: str(ROOT / PACKAGES[x][0]) for x in compiled.PACKAGES}):
        path = ROOT / compiled.path_of(module, PACKAGES[module.partition(".")[0]][0])
        for node in ast.walk(parsed(path)):
            assert not isinstance(getattr(node, "cause", None), ast.Name), f"{path}:{node.lineno}"


def count_code_lines(text: str) -> int:
    """Count the lines that are not blank, comments or docstrings."""
    lines = text.split("\n")
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            for index in range(node.lineno - 1, node.end_lineno):
                lines[index] = ""
    return sum(line.strip()[:1] not in ("", "#") for line in lines)


def test_explanations_do_not_count_as_code() -> None:
    assert count_code_lines('"""One.\n\nTwo."""\n\n# why\nx = 1  # how\ny = 2\n') == 2


@pytest.mark.slow
def test_files_are_short() -> None:
    for path in source_files():
        if path.suffix == ".py" and (text := path.read_text()).count("\n") > MAX_LINES:
            count = count_code_lines(text)
            assert count <= MAX_LINES, f"{path.relative_to(ROOT)}: {count} lines of code"


@pytest.mark.slow
def test_every_module_has_a_docstring() -> None:
    for package in PACKAGES:
        for path in sources(package):
            text = path.read_text()
            if text.strip():
                assert ast.get_docstring(parsed(path)), f"{path.relative_to(ROOT)}: no docstring"


@pytest.mark.slow
def test_no_unfinished_code_is_marked() -> None:
    marks = re.compile(r"\bTO" r"DO\b|\bFIX" r"ME\b|\bXX" r"X\b|raise NotImplemented" r"Error")
    for path in source_files():
        if TEST_DATA in path.parents:  # a transaction log can have the name log.c
            continue
        if path.suffix in {".py", ".c", ".md", ".toml"} and path != Path(__file__):
            found = marks.search(path.read_text())
            assert found is None, f"{path.relative_to(ROOT)}: {found and found[0]}"


@pytest.mark.slow
def test_tests_import_no_other_test_and_no_benchmark() -> None:
    """Shared parts belong in `tests/harness`, or in a module `*_support.py` beside the tests."""
    for path in source_files():
        if path.suffix == ".py" and path.relative_to(ROOT).parts[0] in ("tests", "bench"):
            for name in imports(path):
                assert not re.search(r"(^|\.)test_", name), f"{path.relative_to(ROOT)}: {name}"
                assert not is_below(name, "bench") or path.is_relative_to(ROOT / "bench"), path


AWAITED_TASKS = {
    "controlled_shutdown.py": 1,
    "own_address.py": 2,
    "peer_hosts.py": 1,
    "supervision.py": 1,
    "znode_reader.py": 1,
}
"""The number of bare tasks whose results these files retrieve themselves."""


def test_every_task_of_a_server_has_a_supervisor() -> None:
    """Start a task in a task group named `tasks`, or with `duolog_runtime.supervision.spawn`."""
    bare = re.compile(r"(?<!tasks\.)create_task\(|ensure_future\(|asyncio\.Task\(")
    for package in ("duolog_runtime", "zkserver", "kbroker", "duolog_registry", "duolog_console"):
        for path in sources(package):
            assert len(bare.findall(path.read_text())) == AWAITED_TASKS.get(path.name, 0), path


@pytest.mark.slow
def test_tests_do_not_sleep() -> None:
    # `asyncio.sleep(0)` is allowed: it only lets other tasks run.
    nap = re.compile(r"\btime\.sleep\b|\basyncio\.sleep\b(?!\(0\))")
    for path in source_files():
        if path.suffix == ".py" and "tests" in path.relative_to(ROOT).parts:
            if path in (Path(__file__), ROOT / "tests/harness/waits.py"):
                continue
            found = nap.search(path.read_text())
            assert found is None, f"{path.relative_to(ROOT)}: {found and found[0]}"


def test_arguments_are_passed_by_name() -> None:
    """mypy cannot check a dict of local variables, so a renamed parameter would go unnoticed."""
    for package in PACKAGES:
        for path in sources(package):
            assert "locals()" not in path.read_text(), path.relative_to(ROOT)


def test_broad_except_clauses_do_not_hide_errors() -> None:
    silent = re.compile(r"except( Exception| BaseException)?:\s*(#.*)?\n\s*pass\b")
    for package in PACKAGES:
        for path in sources(package):
            assert not silent.search(path.read_text()), path.relative_to(ROOT)


def test_links_in_documents_have_targets() -> None:
    link = re.compile(r"\]\(([^)#:]+)(#[^)]*)?\)")
    for path in source_files():
        if path.suffix == ".md":
            for target, _ in link.findall(path.read_text()):
                assert (path.parent / target).exists(), f"{path.relative_to(ROOT)}: {target}"


def test_an_installation_compiles_with_the_tested_version_of_mypy() -> None:
    (locked,) = re.findall(r"^mypy==(\d+)\.(\d+)", (ROOT / "requirements.lock").read_text(), re.M)
    major, minor = map(int, locked)
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    assert f"mypy>={major}.{minor},<{major}.{minor + 1}" in needed


def test_the_parts_of_a_consumer_do_not_assign_each_others_fields() -> None:
    """The records of a partition, a call or a job are data, which several parts fill in."""
    records = {"state", "known", "each", "receipt", "call", "job", "queued", "subscription"}
    records |= {"current", "backlog", "error", "metrics", "_counts"}
    paths = [path for path in sources("duolog") if "consumer" in path.parts]
    assert len(paths) > 20
    for path in paths:
        for node in ast.walk(parsed(path)):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                owners = ast.unparse(node.value).split(".")
                is_allowed = owners == ["self"] or records.intersection(owners)
                assert is_allowed, f"{path.name}:{node.lineno}: {ast.unparse(node)}"
