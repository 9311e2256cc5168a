"""Command line of the offline tools of `zkserver`.

    zkserver check DIR                     zkserver import --from ZK_DIR --data DIR
    zkserver log dump FILE|DIR             zkserver import --from-json FILE --data DIR
    zkserver snapshot dump FILE|DIR        zkserver export DIR --json
    zkserver snapshot take DIR             zkserver set-aside list|delete DIR

This module owns flags, messages and exit codes: 0 for success, 1 for damaged data, 2 for wrong use
(unknown command, missing directory, directory in use by a server). Results go to stdout, messages
to stderr.
"""

import io
import os
import random
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TextIO

from duolog_protocol.errors import ConfigError, DataDirectoryError, StorageError
from duolog_runtime.daemon.output import require_complete_writes
from duolog_runtime.settings.text_files import NOT_UTF_8
from duolog_runtime.system.signals import end_at_broken_pipe

if TYPE_CHECKING:
    import argparse

    from .import_target import ImportTarget
    from .importing import Imported

TOOLS: Final = ("check", "log", "snapshot", "import", "export", "set-aside")
_VERBS: Final = {"log": ("dump",), "snapshot": ("dump", "take"), "set-aside": ("list", "delete")}
_MAX_LINE_CHARACTERS: Final = 3 * 1024**3
"""Length of the longest node in Base64, and some room."""
_LAST_ZXID: Final = (1 << 63) - 1
_LIVE: Final = (
    "read without locking the directory, while a server is running; its latest writes may be "
    "missing"
)


class _Output:
    """The output streams of a tool."""

    def __init__(self, out: TextIO, err: TextIO) -> None:
        self.out = out
        self.err = err

    def note(self, text: str) -> None:
        self.err.write(f"zkserver: {text}\n")

    def lines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.out.write(f"{line}\n")


def main(words: Sequence[str]) -> int:
    """Run a tool as the main program; return the exit code."""
    end_at_broken_pipe()
    require_complete_writes()
    for stream in (sys.stdin, sys.stdout):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8")  # JSON is UTF-8 in every locale
    return run(words, sys.stdout, sys.stderr)


def run(words: Sequence[str], out: TextIO, err: TextIO) -> int:
    """Run the tool that the command line `words` names; return the exit code."""
    output = _Output(out, err)
    problem = _command_problem(words)
    if problem:
        output.note(problem)
        return 2
    options = _parser().parse_args(list(words))
    action: Callable[[argparse.Namespace, _Output], int] = options.action
    try:
        return action(options, output)
    except DataDirectoryError as error:
        output.note(str(error))
        return 2
    except StorageError as error:
        output.note(str(error))
        return 1
    except OSError as error:
        output.note(str(error))
        return 2


def _command_problem(words: Sequence[str]) -> str:
    """Return the message for an unknown command, with the most similar one; "" if it is known."""
    known: Sequence[str] = TOOLS
    for depth, word in enumerate(words[:2]):
        if word.startswith("-"):
            return ""
        if word not in known:
            import difflib

            near = difflib.get_close_matches(word, known, 1, 0.5)
            hint = f"; did you mean {near[0]}?" if near else ""
            where = "".join(f"{each}: " for each in words[:depth])
            return f"{where}{word!r} is not one of {', '.join(known)}{hint}"
        known = _VERBS.get(word, ())
        if not known:
            return ""
    return ""


def _parser() -> argparse.ArgumentParser:
    import argparse

    parser = argparse.ArgumentParser(
        "zkserver", description="Offline tools for zkserver data directories."
    )
    tools = parser.add_subparsers(required=True, metavar="|".join(TOOLS))

    def tool(
        where: argparse._SubParsersAction[argparse.ArgumentParser],
        name: str,
        text: str,
        action: Callable[[argparse.Namespace, _Output], int],
    ) -> argparse.ArgumentParser:
        each = where.add_parser(name, help=text, description=f"{text[0].upper()}{text[1:]}.")
        each.set_defaults(action=action)
        return each

    each = tool(tools, "check", "verify a data directory without modifying it", _check)
    each.add_argument("directory", metavar="DIR", help="the server's data directory")
    each.add_argument("--live", action="store_true", help=_LIVE)

    logs = tools.add_parser("log", help="print transaction logs").add_subparsers(
        required=True, metavar="dump"
    )
    each = tool(logs, "dump", "print transactions, one per line", _dump_log)
    each.add_argument("path", metavar="FILE|DIR", help="a log file, or a data directory")
    each.add_argument(
        "--from",
        dest="first",
        metavar="ZXID",
        type=_zxid,
        default=0,
        help="first transaction to print",
    )
    each.add_argument(
        "--to",
        dest="last",
        metavar="ZXID",
        type=_zxid,
        default=_LAST_ZXID,
        help="last transaction to print",
    )
    each.add_argument("--data", action="store_true", help="include znode data")
    each.add_argument("--json", action="store_true", help="print JSON, one object per line")

    snapshots = tools.add_parser("snapshot", help="print or take snapshots").add_subparsers(
        required=True, metavar="dump|take"
    )
    each = tool(snapshots, "dump", "print the znodes in a snapshot", _dump_snapshot)
    each.add_argument(
        "path",
        metavar="FILE|DIR",
        help="snapshot file or data directory; for a directory, the newest valid snapshot is used",
    )
    each.add_argument(
        "--json", action="store_true", help="print JSON, in the same format as `export`"
    )
    each = tool(snapshots, "take", "take a snapshot; the server must be stopped", _take)
    each.add_argument("directory", metavar="DIR", help="the server's data directory")
    each.add_argument(
        "--retain",
        metavar="N",
        type=_retain,
        default=3,
        help="number of snapshots to keep (default 3)",
    )
    each.add_argument(
        "--assume-committed",
        action="store_true",
        help="with --retain 1, treat all writes as committed and delete the older snapshots and "
        "logs; this server can then no longer roll back uncommitted writes",
    )

    each = tool(
        tools, "import", "create a data directory from ZooKeeper's files or an export", _import
    )
    source = each.add_mutually_exclusive_group(required=True)
    source.add_argument(
        "--from",
        dest="source",
        metavar="ZK_DIR|zoo.cfg",
        help="Apache ZooKeeper's dataDir, or a zoo.cfg to read the directories and ids from",
    )
    source.add_argument(
        "--from-json", dest="json", metavar="FILE", help="output of `export`; - means stdin"
    )
    each.add_argument(
        "--from-logs",
        dest="logs",
        metavar="ZK_LOG_DIR",
        help="Apache ZooKeeper's dataLogDir; pass the same directory as --from if zoo.cfg does "
        "not set it",
    )
    each.add_argument(
        "--config",
        metavar="FILE",
        help="the server's TOML file or zoo.cfg, which supplies --data, --server-id and "
        "--ensemble-id",
    )
    each.add_argument(
        "--data",
        default="",
        metavar="DIR",
        help="directory to create; if it exists, it must be empty, or belong to the standalone "
        "server that was exported and now becomes a member",
    )
    each.add_argument(
        "--server-id",
        metavar="N",
        type=_server_id,
        default=0,
        help="id of the server, 1 to 255 (default: from the settings file or myid, otherwise 1)",
    )
    each.add_argument(
        "--ensemble-id",
        metavar="N",
        type=_ensemble_id,
        default=0,
        help="ensemble_id of the new ensemble; use the same value for every server. Membership is "
        "not imported, and comes from the `servers` setting",
    )
    each.add_argument(
        "--drop-sessions",
        action="store_true",
        help="close all sessions and delete their ephemeral znodes",
    )
    each.add_argument(
        "--ignore-digest",
        action="store_true",
        help="import even if the data doesn't match the digest that ZooKeeper recorded",
    )

    each = tool(tools, "export", "print the full state stored in a data directory", _export)
    each.add_argument("directory", metavar="DIR", help="the server's data directory")
    each.add_argument(
        "--json", action="store_true", required=True, help="print JSON, one object per line"
    )
    ways = each.add_mutually_exclusive_group()
    ways.add_argument("--live", action="store_true", help=_LIVE)
    ways.add_argument(
        "--salvage",
        action="store_true",
        help="export whatever is still readable from a damaged or quarantined data directory, and "
        "exit with status 1 if the most recent writes may be missing",
    )

    text = (
        "list or delete transactions that were set aside (quarantined) because they conflicted "
        "with the leader's log"
    )
    folders = tools.add_parser("set-aside", help=text).add_subparsers(
        required=True, metavar="list|delete"
    )
    each = tool(folders, "list", "list the quarantined files with their zxids", _list_set_aside)
    each.add_argument("directory", metavar="DIR", help="the server's data directory")
    each = tool(
        folders,
        "delete",
        "delete quarantined directories; the server must be stopped",
        _delete_set_aside,
    )
    each.add_argument("directory", metavar="DIR", help="the server's data directory")
    each.add_argument(
        "names", metavar="FOLDER", nargs="+", help="directory name, as shown by `list`"
    )
    return parser


def _zxid(text: str) -> int:
    value = int(text, 0)
    if not 0 <= value <= _LAST_ZXID:
        raise ValueError(text)
    return value


def _retain(text: str) -> int:
    return _number(text, 1, sys.maxsize)


def _server_id(text: str) -> int:
    return _number(text, 1, 255)


def _number(text: str, first: int, last: int) -> int:
    import argparse

    value = int(text) if text.isdecimal() else -1
    if not first <= value <= last:
        raise argparse.ArgumentTypeError(f"{text!r} must be from {first} to {last}")
    return value


def _check(options: argparse.Namespace, output: _Output) -> int:
    from .check import check_directory
    from .read_only import ReadOnlyFiles, reading

    files = ReadOnlyFiles()
    with reading(files, options.directory, live=options.live):
        is_ok = check_directory(
            files,
            options.directory,
            lambda finding: output.lines([str(finding)]),
            live=options.live,
        )
    output.lines(["good" if is_ok else "damaged"])
    return 0 if is_ok else 1


def _dump_log(options: argparse.Namespace, output: _Output) -> int:
    from .dumping import log_paths, read_txns, txn_fields, txn_text
    from .json_lines import dump_line
    from .read_only import ReadOnlyFiles

    files = ReadOnlyFiles()
    paths = log_paths(files, options.path)
    for txn in read_txns(files, paths, options.first, options.last, output.note):
        if options.json:
            output.out.write(dump_line(txn_fields(txn, with_data=options.data)))
        else:
            output.lines([txn_text(txn, with_data=options.data)])
    return 0


def _dump_snapshot(options: argparse.Namespace, output: _Output) -> int:
    from .dumping import read_snapshot_state, tree_text
    from .json_lines import dump_line, state_lines
    from .read_only import ReadOnlyFiles

    state = read_snapshot_state(ReadOnlyFiles(), options.path, output.note)
    if options.json:
        for line in state_lines(state):
            output.out.write(dump_line(line))
    else:
        output.lines(tree_text(state))
    return 0


def _take(options: argparse.Namespace, output: _Output) -> int:
    from duolog_runtime.disk.files import RealFiles

    from .taking import take_snapshot

    taken = take_snapshot(
        RealFiles(),
        options.directory,
        random.SystemRandom(),
        retain_count=options.retain,
        note=output.note,
        is_committed=options.assume_committed,
    )
    what = "taken" if taken.is_new else "already exists; it has the newest state"
    output.lines([f"snapshot at zxid {taken.zxid:#x} {what}"])
    output.lines(f"purged {name}" for name in taken.purged)
    if taken.keeps_earlier_state:
        output.note(
            "the state before this snapshot is kept, because the ensemble may not have committed "
            "the last writes. To delete it too, add --assume-committed (this server can then no "
            "longer roll them back)"
        )
    return 0


def _ensemble_id(text: str) -> int:
    return _number(text, 1, (1 << 64) - 1)


def _import_target(options: argparse.Namespace) -> ImportTarget:
    from .import_target import ImportTarget, with_config, with_source_config

    target = ImportTarget(options.data, options.server_id, options.ensemble_id)
    if options.config:
        target = with_config(target, options.config)
    elif target.directory and options.source and os.path.isfile(options.source):
        target = with_source_config(target, options.source)

    if not target.directory:
        raise DataDirectoryError("import requires --data, or a --config file that sets it")
    return target


def _import(options: argparse.Namespace, output: _Output) -> int:
    from duolog_runtime.disk.files import RealFiles

    from ..storage.file_header import Identity
    from .import_target import import_state
    from .importing import verify_directory

    target = _import_target(options)
    if options.json is not None:
        imported = _read_json(options.json)
    else:
        imported = _read_zookeeper(options, output)
    state = imported.state

    files = RealFiles()
    closed = len(state.sessions) if options.drop_sessions else 0
    rng = random.SystemRandom()
    identity = Identity(target.ensemble_id or rng.getrandbits(63) + 1, target.server_id or 1)
    folder = import_state(
        files, target, imported, identity, rng, drops_sessions=options.drop_sessions
    )
    if folder:
        output.lines([f"moved the previous files to {folder}"])

    summary = [
        f"imported {imported.source}",
        f"zxid {state.last_applied_zxid:#x}: {len(state.tree.nodes)} nodes, "
        f"{len(state.sessions)} sessions" + (f", {closed} sessions closed" if closed else ""),
    ]
    del imported, state  # free the memory before the directory is loaded for the verification
    verify_directory(files, target.directory, identity, rng)
    if target.ensemble_id:
        summary.append(f"the directory belongs to {identity}")
    output.lines([*summary, f"created and verified {os.path.abspath(target.directory)}"])
    return 0


def _folders_of(path: str) -> tuple[str, str]:
    """Return the directories of snapshots and of logs that a `zoo.cfg` names."""
    from duolog_runtime.settings.properties import read_java_properties

    try:
        settings = read_java_properties("--from", path)
    except ConfigError as error:
        raise DataDirectoryError(f"{path} {error.rule}") from error
    if not (data := settings.get("datadir")):
        raise DataDirectoryError(f"{path} does not set dataDir: specify the directory itself")
    return data, settings.get("datalogdir") or data


def _read_zookeeper(options: argparse.Namespace, output: _Output) -> Imported:
    from .importing import read_zookeeper
    from .read_only import ReadOnlyFiles

    files = ReadOnlyFiles()
    source, logs = options.source, options.logs
    if os.path.isfile(source):
        folders = _folders_of(source)
        for each in folders:
            if not files.exists(each):
                text = (
                    f"{source} refers to {each}, which does not exist here: specify the "
                    "directories "
                )
                raise DataDirectoryError(f"{text}with --from and --from-logs")
        source, logs = folders[0], logs or folders[1]
    for each in filter(None, (source, logs)):
        if not files.exists(each):
            raise DataDirectoryError(f"{each} does not exist")
    return read_zookeeper(
        files,
        source,
        logs,
        note=output.note,
        check_digest=not options.ignore_digest,
        may_lack_logs=logs is not None,
    )


def _read_json(path: str) -> Imported:
    from .importing import Imported
    from .json_lines import parse_state

    try:
        if path == "-":
            state = parse_state(_lines(sys.stdin))
        else:
            with open(path, encoding="utf-8-sig") as file:
                state = parse_state(_lines(file))
    except UnicodeDecodeError as error:
        raise StorageError(f"{path} {NOT_UTF_8}") from error
    except StorageError as error:
        raise StorageError(f"{path}: {error}") from error
    return Imported(state, 0, path)


def _lines(file: TextIO) -> Iterable[str]:
    """Yield the lines of a file. A line that is too long raises StorageError."""
    while line := file.readline(_MAX_LINE_CHARACTERS):
        if len(line) == _MAX_LINE_CHARACTERS:
            raise StorageError(f"a line exceeds the limit of {_MAX_LINE_CHARACTERS} characters")
        yield line


def _export(options: argparse.Namespace, output: _Output) -> int:
    from .json_lines import dump_line, state_lines
    from .read_only import ReadOnlyFiles, read_state, reading
    from .salvage import salvage

    files, damage = ReadOnlyFiles(), None
    with reading(files, options.directory, live=options.live):
        if options.salvage:
            state, damage = salvage(files, options.directory)
        else:
            state = read_state(
                files,
                options.directory,
                live=options.live,
                on_problem=lambda error: output.note(str(error)),
            )
    for line in state_lines(state):
        output.out.write(dump_line(line))
    if damage:
        output.note(f"the export is partial, and ends at {state.last_applied_zxid:#x}: {damage}")
    return 1 if damage else 0


def _list_set_aside(options: argparse.Namespace, output: _Output) -> int:
    from .read_only import ReadOnlyFiles
    from .set_aside import listing

    output.lines(listing(ReadOnlyFiles(), options.directory))
    return 0


def _delete_set_aside(options: argparse.Namespace, output: _Output) -> int:
    from duolog_runtime.disk.files import RealFiles

    from .set_aside import delete_folders

    deleted = delete_folders(RealFiles(), options.directory, options.names)
    output.lines(f"deleted {name}" for name in deleted)
    return 0
