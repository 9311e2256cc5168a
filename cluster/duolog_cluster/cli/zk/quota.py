"""`duolog zk quota`: set, show and remove limits of a subtree.

The znodes and their data have the format of ZooKeeper 3.8. The limits of `/a` are in
`/zookeeper/quota/a/zookeeper_limits`, and its usage is in `zookeeper_stats` beside them. A server
enforces only hard limits, and only if its configuration says so. It logs a warning when a soft
limit is exceeded.

Source: ZooKeeper `SetQuotaCommand`, `StatsTrack`.
"""

import argparse
import contextlib
from functools import partial
from typing import Any, Final

from duolog import ZkClient
from duolog_protocol.errors import Error, NodeExistsError, NoNodeError, NotEmptyError
from duolog_protocol.zk.paths import parent_of
from duolog_runtime.settings.problems import UsageError

from ...operations.znode_plans import plan_write
from ..common import sentence
from ..common.consent import add_consent, carry_out
from .verbs import show

ROOT: Final = "/zookeeper/quota"
LIMITS: Final = "zookeeper_limits"
STATS: Final = "zookeeper_stats"
OPTIONS: Final = (
    ("-n", "count", "soft limit on the number of znodes"),
    ("-b", "bytes", "soft limit on the data size, in bytes"),
    ("-N", "countHardLimit", "hard limit on the number of znodes"),
    ("-B", "byteHardLimit", "hard limit on the data size, in bytes"),
)
_FIELDS: Final = tuple(field for _, field, _ in OPTIONS)


def parse(data: bytes | None) -> dict[str, int]:
    """Parse the data of a limits or stats znode; -1 means unlimited."""
    found: dict[str, int] = {}
    for part in (data or b"").decode(errors="replace").replace(";", ",").split(","):
        name, _, value = part.partition("=")
        digits = value.strip("= ")
        if digits.lstrip("-").isdecimal():
            found[name.strip()] = int(digits)
    return found


def limits_text(limits: dict[str, int]) -> bytes:
    """Format limits as ZooKeeper 3.8 does, which ZooKeeper 3.6 can read too."""
    value = {field: limits.get(field, -1) for field in _FIELDS}
    return (
        f"count={value['count']},bytes={value['bytes']}=;"
        f"byteHardLimit={value['byteHardLimit']};countHardLimit={value['countHardLimit']}"
    ).encode()


async def set_quota(zk: ZkClient, options: argparse.Namespace) -> None:
    """Set the given limits; the others stay as they are."""
    wanted = {field: getattr(options, field) for field in _FIELDS}
    given = {field: value for field, value in wanted.items() if value is not None}
    if not given:
        raise Error("no limit given: use -n, -b, -N or -B")
    path = options.path
    quota_path = _quota_path(zk, path)
    if await zk.exists(path) is None:
        raise NoNodeError(f"{path} does not exist")
    await _refuse_nested(zk, path)

    async def write() -> None:
        try:
            data, _ = await zk.get(f"{quota_path}/{LIMITS}")
            limits = parse(data) | given
            await zk.set(f"{quota_path}/{LIMITS}", limits_text(limits))
        except NoNodeError:
            limits = given
            await zk.ensure_path(quota_path)
            await zk.create(f"{quota_path}/{LIMITS}", limits_text(limits))
        with contextlib.suppress(NodeExistsError):
            await zk.create(f"{quota_path}/{STATS}", b"count=0,bytes=0")  # the server updates it
        _show(options, limits, None)

    make_plan = partial(plan_write, zk, [path], write, is_above_enough=True)
    await carry_out(make_plan, is_confirmed=options.yes)


def _quota_path(zk: ZkClient, path: str) -> str:
    """Return the path of the znode with the quota of `path`. Raises ConfigError."""
    if path == "/":
        raise UsageError(
            "path", path, "the root has no quota, and cannot be given one: specify a path below /"
        )
    if zk.chroot:
        raise UsageError(
            "zookeeper",
            zk.chroot,
            f"a chroot ({zk.chroot}) is not supported for quotas, because they are stored outside "
            "it",
        )
    return ROOT + path


async def _refuse_nested(zk: ZkClient, path: str) -> None:
    """Raise Error if an ancestor or a descendant has a quota; ZooKeeper forbids that too."""
    above = path
    while above != "/":
        above = parent_of(above)
        if above != "/" and await zk.exists(f"{ROOT}{above}/{LIMITS}") is not None:
            raise Error(f"quotas cannot be nested, and {path} has a parent with a quota: {above}")
    if await zk.exists(ROOT + path) is None:
        return
    waiting = [path]
    while waiting:
        each = waiting.pop()
        for name in await zk.get_children(ROOT + each):
            if name == LIMITS and each != path:
                raise Error(f"quotas cannot be nested, and {path} has a child with a quota: {each}")
            if name not in {LIMITS, STATS}:
                waiting.append(f"{each}/{name}")


async def list_quota(zk: ZkClient, options: argparse.Namespace) -> None:
    """Print the limits and the usage."""
    quota_path = _quota_path(zk, options.path)
    try:
        limits, _ = await zk.get(f"{quota_path}/{LIMITS}")
        usage, _ = await zk.get(f"{quota_path}/{STATS}")
    except NoNodeError:
        raise NoNodeError(f"{options.path} has no quota") from None
    _show(options, parse(limits), parse(usage))


def _show(
    options: argparse.Namespace, limits: dict[str, int], usage: dict[str, int] | None
) -> None:
    value: dict[str, Any] = {"path": options.path, "limits": limits}
    if usage is not None:
        value["usage"] = usage
    known = {field: number for field, number in limits.items() if number >= 0}
    lines = [f"limit  {field} {number}" for field, number in known.items()]
    lines += [f"usage  {field} {number}" for field, number in (usage or {}).items()]
    show(options.json, value, "\n".join(lines) or "no limits")


async def delete_quota(zk: ZkClient, options: argparse.Namespace) -> None:
    """Remove the given limits; without options, remove the whole quota."""
    quota_path = _quota_path(zk, options.path)
    named = [field for field in _FIELDS if getattr(options, field)]
    try:
        data, _ = await zk.get(f"{quota_path}/{LIMITS}")
    except NoNodeError:
        raise NoNodeError(f"{options.path} has no quota") from None
    if named:
        limits = parse(data) | dict.fromkeys(named, -1)
        await zk.set(f"{quota_path}/{LIMITS}", limits_text(limits))
        _show(options, limits, None)
        return
    for name in (LIMITS, STATS):
        try:
            await zk.delete(f"{quota_path}/{name}")
        except NoNodeError:
            continue
    while quota_path != ROOT:
        try:
            await zk.delete(quota_path)
        except NotEmptyError, NoNodeError:
            break
        quota_path = parent_of(quota_path)
    if options.json:
        show(options.json, {"path": options.path, "limits": None}, "")


def add_quota(verbs: argparse._SubParsersAction[Any], common: argparse.ArgumentParser) -> None:
    """Add the subcommand `quota`."""
    text = "limit the number of znodes or the size of a subtree"
    quota = verbs.add_parser("quota", help=text, description=sentence(text))
    kinds = quota.add_subparsers(required=True, metavar="set|list|del")
    for name, text, action in (
        ("set", "set limits for a subtree", set_quota),
        ("list", "print the limits and the usage of a subtree", list_quota),
        ("del", "remove the specified limits from a subtree (default: all limits)", delete_quota),
    ):
        each = kinds.add_parser(name, help=text, description=sentence(text), parents=[common])
        each.add_argument("path", metavar="PATH", help="root of the subtree")
        each.set_defaults(action=action, verb="quota")
        if name == "set":
            add_consent(each)
        if name != "list":
            for short, field, help_text in OPTIONS:
                if name == "set":
                    each.add_argument(short, dest=field, type=int, metavar="N", help=help_text)
                else:
                    each.add_argument(short, dest=field, action="store_true", help=help_text)
