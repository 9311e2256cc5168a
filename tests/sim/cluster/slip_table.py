"""The list of all slips, and what each does to a simulated disk or to the znodes."""

import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from itertools import product
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from duolog import ZkClient, ZkError
from duolog_cluster.sim.disk import SimDisk
from duolog_protocol.errors import NoNodeError

if TYPE_CHECKING:
    from .slip_stage import SlipStage

Tree = Mapping[str, bytes]
"""Contents by path: files without their directories, or znodes."""


class Slip(NamedTuple):
    action: str
    """remove, empty, older, swap (with the next server's) or rename (swap with a sibling)."""
    path: str
    servers: tuple[str, ...]
    """Empty for a znode."""
    is_running: bool

    def __str__(self) -> str:
        servers = f" on {','.join(self.servers)}" if self.servers else ""
        return f"{self.action} {self.path}{servers} {'running' if self.is_running else 'stopped'}"


def below(tree: Tree, path: str) -> dict[str, bytes]:
    """Return a path and its descendants, by what follows the path."""
    return {x[len(path) :]: data for x, data in tree.items() if f"{x}/".startswith(f"{path}/")}


def _paths(tree: Tree) -> set[str]:
    return {str(each) for path in tree for each in (path, *PurePosixPath(path).parents[:-1])}


def sibling(tree: Tree, path: str) -> str | None:
    """Return the next path in the same directory that looks as if it were of the same kind."""

    def kind(each: str) -> tuple[object, ...]:
        parent, _, name = each.rpartition("/")
        ending = re.search(r"(\.[a-z]+|checkpoint|-\d+|\.\d+)?$", name)[0]
        return parent, re.sub(r"\d+", "0", ending), name[:3] if name[:3] in ("log", "sna") else ""

    alike = sorted(each for each in _paths(tree) if kind(each) == kind(path))
    return alike[(alike.index(path) + 1) % len(alike)] if len(alike) > 1 else None


def slips_of(stage: SlipStage) -> Iterator[Slip]:
    """Yield the slips that change something. With three zkservers, those with their files."""
    has_ensemble = len(stage.cluster.zk_servers) > 1
    members = stage.cluster.zk_servers if has_ensemble else stage.cluster.brokers
    trees = {each.name: each.machine.disk.contents() for each in members}
    paths = {name: _paths(tree) for name, tree in trees.items()}
    actions, modes = ("remove", "empty", "older", "swap", "rename"), (False, True)

    def changes(action: str, path: str, tree: Tree, older: Tree) -> bool:
        return {
            "empty": any(below(tree, path).values()),
            "older": bool(below(older, path)) and below(older, path) != below(tree, path),
            "rename": action == "rename" and sibling(tree, path) is not None,
        }.get(action, True)

    for path, action in product(sorted(set().union(*paths.values())), actions):
        names = [
            name
            for name, tree in trees.items()
            if path in paths[name] and changes(action, path, tree, stage.older_files[name])
        ]
        scopes = [(each,) for each in names] + [tuple(names)] * (len(names) > 1)
        yield from (Slip(action, path, *each) for each in product(scopes, modes))
    for path, action in product(() if has_ensemble else sorted(stage.znodes), actions):
        if action != "swap" and changes(action, path, stage.znodes, stage.older_znodes):
            yield from (Slip(action, path, (), each) for each in modes)


# ---- files ---------------------------------------------------------------------------------------


def remove(disk: SimDisk, path: str) -> None:
    if not disk.exists(path):
        return
    try:
        names = disk.list(path)
    except NotADirectoryError:
        disk.unlink(path)
    else:
        for name in names:
            remove(disk, f"{path}/{name}")
        disk.rmdir(path)
    disk.sync_dir(str(PurePosixPath(path).parent))


def put(disk: SimDisk, path: str, tree: Tree) -> None:
    """Replace a directory by a result of `below`, or overwrite a file as `cp` does."""
    if "" not in tree:
        remove(disk, path)
    for rest, data in tree.items():
        disk.mkdir((path + rest).rpartition("/")[0])
        with closing(disk.open(path + rest, create=True)) as file:
            file.truncate(0)
            file.pwrite(data, 0)
            file.sync()
        for parent in PurePosixPath(path + rest).parents:
            disk.sync_dir(str(parent))


def harm_files(slip: Slip, disks: Mapping[str, SimDisk], older: Mapping[str, Tree]) -> None:
    """`disks` has all servers of one kind. A swap on all of them passes each one's to the next."""
    path, names = slip.path, list(disks)
    trees = {name: disk.contents() for name, disk in disks.items()}
    if slip.action == "swap":
        ring = list(slip.servers)
        if len(ring) == 1:
            ring.append(names[(names.index(ring[0]) + 1) % len(names)])
        for source, target in zip(ring, ring[1:] + ring[:1], strict=True):
            put(disks[target], path, below(trees[source], path))
        return
    for name in slip.servers:
        disk, own = disks[name], below(trees[name], path)
        if not own:
            continue  # a stop has removed it
        if slip.action == "remove":
            remove(disk, path)
        elif slip.action == "empty":
            put(disk, path, {"": b""} if "" in own else {})
            if "" not in own:
                disk.mkdir(path)
        elif slip.action == "older":
            put(disk, path, below(older[name], path))
        elif other := sibling(trees[name], path):
            for source, target in ((path, f"{path}~"), (other, path), (f"{path}~", other)):
                disk.rename(source, target)
            disk.sync_dir(str(PurePosixPath(path).parent))


# ---- znodes --------------------------------------------------------------------------------------


async def read_znodes(zk: ZkClient, path: str = "") -> dict[str, bytes]:
    found = {path: (await zk.get(path))[0] or b""} if path else {}
    for name in await zk.get_children(path or "/"):
        if name != "zookeeper":
            with suppress(NoNodeError):
                found |= await read_znodes(zk, f"{path}/{name}")
    return found


async def _put_znodes(zk: ZkClient, path: str, now: Tree, wanted: Tree) -> None:
    """Change a subtree in one transaction."""
    transaction, own = zk.transaction(), below(now, path)
    for rest in sorted(own.keys() - wanted.keys(), reverse=True):
        transaction.delete(path + rest)
    for rest, data in sorted(wanted.items()):
        if rest not in own:
            transaction.create(path + rest, data)
        elif own[rest] != data:
            transaction.set_data(path + rest, data)
    with suppress(ZkError):  # the brokers may have changed the znodes meanwhile
        await transaction.commit()


async def harm_znodes(slip: Slip, zk: ZkClient, older: Tree) -> None:
    path, now = slip.path, await read_znodes(zk)
    own = below(now, path)
    if not own:
        return  # it was ephemeral
    if slip.action == "remove":
        await _put_znodes(zk, path, now, {})
    elif slip.action == "empty":
        await _put_znodes(zk, path, now, {"": b""})
    elif slip.action == "older":
        await _put_znodes(zk, path, now, below(older, path))
    elif other := sibling(now, path):
        await _put_znodes(zk, path, now, below(now, other))
        await _put_znodes(zk, other, now, own)
