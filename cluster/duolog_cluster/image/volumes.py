"""Keeps a daemon's data in the volume that the user gave the container.

Without such a volume, the data is in the image's own `/data`. Compose hands that to the container
that replaces this one, so a volume can appear later. The data then moves there (see `volume_move`).
A start is refused if it would leave the data behind, or outside every volume that the user gave.
"""

import errno
import os
import shutil
import time
from pathlib import Path
from typing import Final

from duolog_protocol.errors import DataDirectoryError, Error
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.logs import Logger
from duolog_runtime.system.mounts import is_in_memory, is_mount_point, lifetime_of, user_id

from .volume_move import MOVED, Attributes, VolumeMove, has_data, lock_files

OWN: Final = "/data"
_APACHE: Final = ("/tmp/kafka-logs", "/tmp/kraft-combined-logs")
_WURSTMEISTER: Final = "/opt/zookeeper-3.4.13/data"
KNOWN: Final = {
    "kbroker": (
        "/var/lib/kafka/data",
        "/var/lib/kafka",
        "/bitnami/kafka/data",
        "/bitnami/kafka",
        "/bitnami",
        "/kafka",
        *_APACHE,
    ),
    "zkserver": (
        "/var/lib/zookeeper/data",
        "/var/lib/zookeeper",
        "/bitnami/zookeeper",
        "/bitnami",
        _WURSTMEISTER,
    ),
}
"""The data paths of other images, in the order of preference."""
_OPTIONAL: Final = (*_APACHE, _WURSTMEISTER)
"""These volumes and nested ones get new data only if they suit it, or nothing else is mounted."""
_OWN_FILES: Final = {"kbroker": ("log-continuity", "metadata/identity"), "zkserver": ("identity",)}
"""The files that show a daemon's data in the very directory that a setting names, or once named."""
_NAMED_VOLUME: Final = 2


def locate(daemon: str) -> str:
    """Return the directory that has a daemon's data, or else the one for new data."""
    volumes = _volumes_of(daemon)
    places = [*volumes, OWN]
    with_data = [place for place in places if _has_data(f"{place}/{daemon}")]
    if not with_data and (named := [place for place in places if _is_data(place, daemon)]):
        return named[0]

    if OWN in with_data[1:] and not _is_usable(f"{OWN}/{daemon}"):
        with_data.remove(OWN)
    elif OWN in with_data and not any(Path(OWN).glob(f"{daemon}{MOVED}*")):
        # This data has never moved, so what has moved to a shared volume is another server's.
        with_data = [x for x in with_data if not os.path.exists(_move_to(x, daemon).lock_path)]

    # Of several, take the one that earlier images wrote to. Their zkserver looked no further than
    # the first volume that is not nested.
    if daemon == "zkserver":
        last = next(filter(os.path.ismount, volumes), OWN)
        searched = places[: places.index(last) + 1]
        with_data = [place for place in with_data if place in searched] or with_data
    for_new_data = next(filter(_takes_new_data, volumes), OWN)
    return f"{min(with_data, key=_is_nested, default=for_new_data)}/{daemon}"


def prepare(daemon: str, log: Logger) -> str:
    """Move the data to the user's volume if possible, and return its directory.

    Raises DataDirectoryError, OSError.
    """
    volumes = _volumes_of(daemon)
    source = f"{OWN}/{daemon}"
    for volume in volumes:
        _finish_move(daemon, volume, [source], log)

    directory = locate(daemon)
    problems = [f"{volume}: {reason}" for volume in volumes if (reason := _obstacle(volume))]
    if directory == source and not any(_has_data(f"{volume}/{daemon}") for volume in volumes):
        target = next((volume for volume in volumes if not _obstacle(volume)), None)
        if target and _has_data(source):
            directory = _move(daemon, source, target, log)

    shared = "the volume has other data: give each server its own volume, or remove that data"
    require_volume(daemon, directory, "; ".join(problems) or shared)

    is_preferred = True
    for place in (*volumes, OWN):
        if directory in (other := f"{place}/{daemon}", place):
            is_preferred = False
        elif _has_data(other):
            _report_ignored(other, directory, log)
        elif is_preferred and place != OWN:
            reason = _obstacle(place) or f"the data is elsewhere: it belongs in {other}"
            log.warning("volume_ignored", volume=place, using=directory, reason=reason)
    return directory


def prepare_named(daemon: str, named: str, log: Logger, *, is_binding: bool) -> str:
    """Like `prepare`, if a setting names a directory. Raises DataDirectoryError, OSError.

    Data that moves there is in a subfolder, since a mount point can't be renamed. If the setting
    `is_binding`, the daemon can use nothing but that very directory.
    """
    path = os.path.realpath(named)
    volumes = _volumes_of(daemon)
    if not (volumes or is_mount_point(OWN)):
        return named
    if Path(path).is_relative_to(f"{OWN}/{daemon}"):
        require_volume(daemon, path, f"remove the setting that names {named}")
        return named

    target = f"{path}/{daemon}"
    sources = [f"{place}/{daemon}" for place in (*volumes, OWN) if place != path]
    _finish_move(daemon, path, sources, log)
    found = target if _has_data(target) else locate(daemon)
    has_volume = bool(_volume_around(path)) and not _misses_given_volume(daemon, path)

    # The named directory has the data, or is the only place that the user has given for it.
    is_in_use = _is_data(path, daemon) or os.path.exists(f"{path}/meta.properties")
    has_no_other = not _has_data(found) and (has_volume or not (volumes or _is_given(OWN)))
    if is_in_use or has_no_other:
        require_volume(daemon, path, "move the data to that volume, and name it there")
        if not has_volume:  # the user gave none at all, as test libraries do
            advice = (
                f"the data is lost when the container is recreated: add a volume at {path} that "
                f"user {user_id()} can write to"
            )
            log.warning("volume_missing", directory=named, advice=advice)
        if found != path and _has_data(found):
            _report_ignored(found, named, log)
        return named

    if is_binding:
        problem = f"the data is in {found}" if _has_data(found) else "it is in no volume"
        raise DataDirectoryError(f"{named} cannot be used, because {problem}: name {found} instead")
    if not has_volume and found != target:
        directory = prepare(daemon, log)
        log.warning("directory_ignored", ignored=named, using=directory, reason="it has no volume")
        return directory
    if Path(found).is_relative_to(path):
        return found

    obstacle = f"{found} is the top of a volume, so move its contents to {path} yourself"
    if found in sources:
        os.makedirs(path, exist_ok=True)
        obstacle = _obstacle(path, os.path.dirname(found))
    if obstacle:
        raise DataDirectoryError(f"the data in {found} cannot move to {named}: {obstacle}")
    return _move(daemon, found, path, log)


def require_volume(daemon: str, directory: str, remedy: str) -> None:
    """Raise DataDirectoryError if the user gave volumes, and the directory is in none of them."""
    if _misses_given_volume(daemon, directory):
        volume = next(iter(_volumes_of(daemon)), OWN)
        raise DataDirectoryError(
            f"the data would be in {directory}, which `docker compose down` discards, and not in "
            f"the volume at {volume}: {remedy}"
        )


def _misses_given_volume(daemon: str, directory: str) -> bool:
    volume = _volume_around(directory)
    if _is_given(OWN):
        return not volume
    return volume in ("", OWN) and bool(_volumes_of(daemon))


def _volume_around(path: str) -> str:
    """Return the innermost mount point that contains a path; an empty text if there is none."""
    places = (Path(path), *Path(path).parents[:-1])
    return next(filter(is_mount_point, map(str, places)), "")


def _volumes_of(daemon: str) -> list[str]:
    return [*filter(is_mount_point, KNOWN[daemon])]


def _is_given(path: str) -> bool:
    """Return whether a path has a volume that outlives the container."""
    return is_mount_point(path) and lifetime_of(path) == _NAMED_VOLUME


def _is_data(directory: str, daemon: str) -> bool:
    return any(os.path.exists(f"{directory}/{name}") for name in _OWN_FILES[daemon])


def _report_ignored(ignored: str, directory: str, log: Logger) -> None:
    advice = "to use that data, if it is this server's, stop the container and swap the contents"
    if not _is_usable(ignored):
        advice += f"; before that, run `chown -R {user_id()} {ignored}` as root"
    log.warning("data_ignored", ignored=ignored, using=directory, advice=advice)


def _obstacle(volume: str, origin: str = "") -> str:
    """Return why the data cannot move to a volume; an empty text if it can."""
    if not os.access(volume, os.W_OK):
        return (
            f"the volume is not writable: mount it for writing, and run `chown {user_id()}` on "
            "its folder; or, to start empty, run `docker compose down` and set "
            f'`user: "{os.stat(volume).st_uid}"`'
        )
    origin = origin or OWN
    if lifetime_of(_volume_around(volume)) < lifetime_of(origin):
        return (
            f"the volume would lose the data sooner than {origin}: use a named volume on a disk, "
            "or run `docker compose down` to start empty"
        )
    return ""


def _takes_new_data(volume: str) -> bool:
    is_optional = volume in _OPTIONAL or _is_nested(volume)
    is_volatile = is_in_memory(volume) and _is_given(OWN)
    return not is_optional or (os.access(volume, os.W_OK) and not is_volatile)


def _is_nested(volume: str) -> bool:
    """Return whether a volume is mounted inside another one from the same disk."""
    return is_mount_point(volume) and not os.path.ismount(volume)


def _has_data(directory: str) -> bool:
    return has_data(RealFiles(), directory)


def _is_usable(directory: str) -> bool:
    paths = (directory, *lock_files(RealFiles(), directory))
    return all(os.access(path, os.W_OK) for path in paths)


def _move_to(volume: str, daemon: str) -> VolumeMove:
    return VolumeMove(RealFiles(), Attributes(), daemon, volume)


def _move(daemon: str, source: str, volume: str, log: Logger) -> str:
    """Move the data to a volume, and return its new directory. Raises DataDirectoryError."""
    move = _move_to(volume, daemon)
    log.info("data_move_started", source=source, target=move.target)

    try:
        if not _is_usable(source):
            advice = f"run `chown -R {user_id()} {source}` as root"
            raise DataDirectoryError(f"{source} belongs to another user: {advice}")
        move.discard()
        size_bytes = sum(path.lstat().st_size for path in Path(source).rglob("*"))
        if size_bytes > shutil.disk_usage(volume).free:  # other containers may need the disk
            raise OSError(errno.ENOSPC, f"the volume needs {size_bytes} bytes of free space")
        set_aside = move.run(source, time.strftime("%Y%m%d-%H%M%S"))
    except (OSError, Error) as error:
        raise DataDirectoryError(
            f"the data in {source} cannot move to {move.target}: {error}; nothing is lost, so "
            "correct this, and start again with the same volumes"
        ) from error

    log.info("data_moved", target=move.target, old_copy=set_aside)
    return move.target


def _finish_move(daemon: str, volume: str, sources: list[str], log: Logger) -> None:
    for leftover in _move_to(volume, daemon).finish(sources):
        advice = f"its original is in the volume that an earlier container had at {OWN}"
        log.warning("unfinished_copy_ignored", path=leftover, advice=advice)
