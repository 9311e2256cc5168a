"""Decides where `zkserver import` writes, and for which server, from flags and a settings file.

Flags override the file. The target can also be the directory of the standalone server that is
becoming a member. Its files then move into a subdirectory, which is a complete data directory.
"""

import contextlib
import itertools
import os
from random import Random
from typing import Final

from duolog_protocol.errors import ConfigError, DataDirectoryError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.daemon.config import load_config
from duolog_runtime.disk.files import Files
from duolog_runtime.settings.properties import read_java_properties

from ..config import ServerConfig
from ..requests.config import CoreConfig
from ..storage.epoch_files import read_identity, was_member
from ..storage.file_header import GROWTH_GUIDE, Identity, write_small_file
from ..storage.recovery import LOCK
from ..storage.unfinished_import import MOVED_FILES, move_old_files, settle_import
from ..tree.state import ReplicatedState
from ..zoo_config import ensemble_of, read_myid
from .importing import Imported, drop_sessions, forget_members, write_directory
from .json_lines import state_lines
from .read_only import read_state

_MYID: Final = "myid"


class ImportTarget(NamedTuple):
    """The directory to create and its server. Empty or 0 means not given."""

    directory: str
    server_id: int
    ensemble_id: int
    myid: int | None = None
    """The content of the file `myid`, if the server needs one."""


def with_config(flags: ImportTarget, path: str) -> ImportTarget:
    """Complete the flags from a TOML file or a `zoo.cfg`. Raises DataDirectoryError."""
    try:
        return _with_toml(flags, path) if _is_toml(path) else _with_zoo_cfg(flags, path)
    except ConfigError as error:
        raise DataDirectoryError(f"{path}: {error}") from error


def with_source_config(flags: ImportTarget, path: str) -> ImportTarget:
    """Complete the flags from the `zoo.cfg` of the ZooKeeper server that is being imported.

    The file may come from another machine, or zkserver may use other settings, so nothing in it is
    an error.
    """
    with contextlib.suppress(ConfigError, DataDirectoryError):
        ensemble_id, _ = ensemble_of(read_java_properties("--from", path))
        flags = flags._replace(ensemble_id=flags.ensemble_id or ensemble_id)
        return _with_zoo_cfg(flags, path)
    return flags


def _is_toml(path: str) -> bool:
    """Decide by the name if possible. Otherwise, only ZooKeeper's files have a `dataDir`."""
    if path.endswith((".toml", ".cfg")):
        return path.endswith(".toml")
    return "datadir" not in read_java_properties("--config", path)


def _with_toml(flags: ImportTarget, path: str) -> ImportTarget:
    given = {
        "--config": path,
        "--data": flags.directory,
        "--server-id": flags.server_id,
        "--ensemble-id": flags.ensemble_id,
    }
    words = [f"{flag}={value}" for flag, value in given.items() if value]
    config, core_config = load_config((ServerConfig, CoreConfig), words, os.environ, "ZKSERVER_")

    if config.members:
        _require_member(core_config.server_id, [each.server_id for each in config.members], path)
        if not config.ensemble_id:
            raise DataDirectoryError(
                f"{path} does not set ensemble_id: choose any number and use it for all members; "
                f"see {GROWTH_GUIDE}"
            )
    return ImportTarget(config.data_directory, core_config.server_id, config.ensemble_id)


def _with_zoo_cfg(flags: ImportTarget, path: str) -> ImportTarget:
    settings = read_java_properties("--config", path)
    data_dir = settings.get("datadir", "")
    directory = flags.directory or data_dir
    ensemble_id, server_ids = ensemble_of(settings)
    if not server_ids:
        return flags._replace(directory=directory)

    # An existing myid in the target counts first, because the server will read that one.
    own_myid = _myid_in(directory)
    myid = _myid_in(data_dir) if own_myid is None else own_myid
    if flags.server_id:
        server_id = flags.server_id
    elif myid is not None:
        server_id = server_ids.get(myid, myid)
    else:
        raise DataDirectoryError(
            f"{directory} has no file myid: add --server-id with the N of this member's server.N "
            f"line in {path}; see {GROWTH_GUIDE}"
        )

    _require_member(server_id, list(server_ids.values()), path)
    myid = next(key for key, value in server_ids.items() if value == server_id)
    if own_myid not in (None, myid):
        raise DataDirectoryError(
            f"{directory}/myid contains {own_myid}, but --server-id is {server_id}: correct one "
            "of them"
        )
    return ImportTarget(directory, server_id, flags.ensemble_id or ensemble_id, myid)


def _myid_in(directory: str) -> int | None:
    return read_myid(directory) if os.path.exists(f"{directory}/{_MYID}") else None


def _require_member(server_id: int, member_ids: list[int], path: str) -> None:
    if server_id not in member_ids:
        raise DataDirectoryError(
            f"{path} does not list server {server_id}: set --server-id to one of "
            f"{sorted(member_ids)}; see {GROWTH_GUIDE}"
        )


def _write_myid(files: Files, target: ImportTarget) -> None:
    """Create the file `myid` if the server needs it and it is missing. Raises OSError."""
    if target.myid is not None and not files.exists(f"{target.directory}/{_MYID}"):
        write_small_file(files, target.directory, _MYID, b"%d\n" % target.myid)


def _make_room(files: Files, directory: str, state: ReplicatedState) -> None:
    """Move a stopped standalone server's files to a subdirectory, if they hold exactly `state`.

    Raises DataDirectoryError if the directory has other data; StorageError, OSError.
    """
    if read_identity(files, directory) is None:
        return
    if was_member(files, directory):
        raise DataDirectoryError(
            f"{directory} is not empty: it belongs to a member of an ensemble. An import is for "
            "all members at once, and discards the ensemble's current data. If you want that, stop "
            f"them all and move their directories away first; see {GROWTH_GUIDE}"
        )

    with contextlib.closing(files.lock(f"{directory}/{LOCK}")):
        pairs = itertools.zip_longest(state_lines(read_state(files, directory)), state_lines(state))
        if any(stored != imported for stored, imported in pairs):
            raise DataDirectoryError(
                f"{directory} is not empty, and its data differs from the import. If its server "
                "has run since the export, export it again and use that file for every member. "
                f"Otherwise move the directory away; see {GROWTH_GUIDE}"
            )

        move_old_files(files, directory)


def import_state(
    files: Files,
    target: ImportTarget,
    imported: Imported,
    identity: Identity,
    rng: Random,
    *,
    drops_sessions: bool,
) -> str | None:
    """Write the data directory. Returns the subdirectory with the files that it replaces, if any.

    Raises DataDirectoryError, StorageError, OSError. Moved files are then back in their place, or
    return there when the server starts.
    """
    directory = target.directory
    _settle(files, directory)
    try:
        if target.ensemble_id:
            _make_room(files, directory, imported.state)
        if drops_sessions:
            drop_sessions(imported.state)
        forget_members(imported.state)
        write_directory(files, directory, imported, identity, rng)
    except Exception:
        with contextlib.suppress(OSError, DataDirectoryError):
            _settle(files, directory)
        raise

    _write_myid(files, target)
    return _settle(files, directory)


def _settle(files: Files, directory: str) -> str | None:
    if not files.exists(f"{directory}/{MOVED_FILES}"):
        return None
    with contextlib.closing(files.lock(f"{directory}/{LOCK}")):
        return settle_import(files, directory)
