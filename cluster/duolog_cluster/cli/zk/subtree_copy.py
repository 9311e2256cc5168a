"""`duolog zk cp`: copy a subtree to another path or another ensemble."""

import argparse
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial

from duolog import ZkClient
from duolog_runtime.settings.problems import UsageError

from ...operations.phrases import counted
from ...operations.znode_copy import SubtreeCopy, list_source
from ...operations.znode_plans import check_acl
from ..common.consent import add_consent
from ..common.notices import say
from ..common.waiting import zk_connected
from .verbs import ACL_FORM, parse_acl, show, write_znodes


def add_copy(verb: Callable[..., argparse.ArgumentParser]) -> None:
    """Add the subcommand `cp`."""
    to = verb("cp", "copy a subtree with its ACLs, without ephemeral znodes", copy)
    to.add_argument("target", metavar="TARGET", help="destination path")
    to.add_argument(
        "--to",
        metavar="HOST:PORT[,...]",
        help="destination ensemble, accessed with the same credentials (default: the source "
        "ensemble)",
    )
    to.add_argument(
        "--acl",
        metavar="ACL",
        help=f"ACL for the copied znodes: {ACL_FORM}. With --overwrite, you can also pass "
        "`source` to use the source's ACLs, or `keep` to leave existing ACLs alone",
    )
    to.add_argument(
        "--overwrite",
        action="store_true",
        help="overwrite existing znodes; a znode keeps its current ACL if the source's ACL is "
        "more permissive",
    )
    add_consent(to)


async def copy(zk: ZkClient, options: argparse.Namespace) -> None:
    """Copy data and ACLs, parents first. Ephemeral znodes and /zookeeper are left out."""
    source, target = options.path.rstrip("/"), options.target.rstrip("/")
    if not options.to and f"{target}/".startswith(f"{source}/"):
        raise UsageError(
            "TARGET", options.target, f"the target {options.target!r} must not be inside the source"
        )
    acl = options.acl or None
    if acl not in (None, "source", "keep"):
        acl = parse_acl(options.acl)
        check_acl(acl)
    async with AsyncExitStack() as stack:
        other = zk
        if options.to:
            client = ZkClient(options.to, **options.connection.zk_arguments())
            connecting = zk_connected(client, options.to, as_json=options.json)
            other = await stack.enter_async_context(connecting)
        by_depth = await list_source(zk, source)
        targets = [target + znode.suffix for level in by_depth for znode in level]
        copying = SubtreeCopy(zk, source, other, target, acl, overwrite=options.overwrite)
        await write_znodes(other, targets, partial(copying.run, by_depth), is_confirmed=options.yes)

    count = copying.count
    if kept := copying.kept:
        text = f"kept the ACL of {counted(len(kept), 'znode')}, first {kept[0]}"
        say(
            f"{text}: the source's ACL is more permissive; use --acl source to copy it anyway",
            as_json=options.json,
        )
    show(options.json, {"copied": count}, f"copied {counted(count, 'znode')}")
