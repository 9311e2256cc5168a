"""What people and disks do to the directory of a partition while its broker is stopped.

Each function gets the disk, the directory and a number in [0, 1) that chooses the place. Replicas
with the same number are harmed at the same place.
"""

from contextlib import closing

from duolog_cluster.sim.disk import SimDisk


def _segments(disk: SimDisk, directory: str) -> list[str]:
    return [f"{directory}/{name}" for name in disk.list(directory) if name.endswith(".log")]


def _remove(disk: SimDisk, directory: str, segments: list[str]) -> None:
    stems = tuple(each.rpartition("/")[2].removesuffix("log") for each in segments)
    for name in disk.list(directory):
        if name.startswith(stems):
            disk.unlink(f"{directory}/{name}")
    disk.sync_dir(directory)


def _byte(disk: SimDisk, directory: str, place: float) -> tuple[str, int] | None:
    contents = disk.contents()
    sizes = {path: len(contents[path]) for path in _segments(disk, directory)}
    position = int(place * sum(sizes.values()))
    for path, size in sizes.items():
        if position < size:
            return path, position
        position -= size
    return None


def remove_oldest(disk: SimDisk, directory: str, place: float) -> None:
    _remove(disk, directory, _segments(disk, directory)[: 1 + int(place * 2)])


def remove_any(disk: SimDisk, directory: str, place: float) -> None:
    segments = _segments(disk, directory)
    _remove(disk, directory, segments[int(place * len(segments)) :][:1])


def remove_newest(disk: SimDisk, directory: str, place: float) -> None:
    segments = _segments(disk, directory)
    _remove(disk, directory, segments[int(place * len(segments)) :])


def remove_directory(disk: SimDisk, directory: str, _place: float) -> None:
    for name in disk.list(directory):
        disk.unlink(f"{directory}/{name}")
    disk.rmdir(directory)
    disk.sync_dir(directory.rpartition("/")[0])


def remove_checkpoints(disk: SimDisk, directory: str, _place: float) -> None:
    data = directory.rpartition("/")[0]
    for name in disk.list(data):
        if name.endswith("-checkpoint"):
            disk.unlink(f"{data}/{name}")
    disk.sync_dir(data)


def remove_topic_id(disk: SimDisk, directory: str, _place: float) -> None:
    if disk.exists(path := f"{directory}/partition.metadata"):
        disk.unlink(path)
        disk.sync_dir(directory)


def damage_topic_id(disk: SimDisk, directory: str, _place: float) -> None:
    if disk.exists(path := f"{directory}/partition.metadata"):
        disk.flip(path, 0, 0x01)


def cut_segment(disk: SimDisk, directory: str, place: float) -> None:
    if found := _byte(disk, directory, place):
        with closing(disk.open(found[0])) as file:
            file.truncate(found[1])
            file.sync()


def flip_bit(disk: SimDisk, directory: str, place: float) -> None:
    if found := _byte(disk, directory, place):
        disk.flip(*found, 1 << int(place * 1e6) % 8)


HARMS = (
    remove_oldest,
    remove_oldest,
    remove_any,
    remove_newest,
    remove_directory,
    remove_topic_id,
    cut_segment,
    flip_bit,
    flip_bit,
)
