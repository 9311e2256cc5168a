"""`duolog zk COMMAND`: read and change znodes, show the state of an ensemble.

This module defines the arguments of the subcommands and the format of their errors. The modules
`verbs`, `quota`, `status` and `subtree_copy` implement the subcommands.

With `--json`, stdout contains only JSON. Most subcommands print one value; those with continuous
output, such as `watch`, print one value per line. An error is then a JSON object on stderr.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from typing import Final

from duolog import ZkClient
from duolog_protocol.errors import ConfigError, Error, ZkError
from duolog_protocol.zk.zk_messages import COMMAND_CLIENT_NAME

from ...operations.zk_words import WORD_SECONDS
from ..common import add_wire_protocol, add_zookeeper, parser, run_async, sentence
from ..common.credentials import add_credentials, zk_arguments
from ..common.notices import notice
from ..common.profiles import add_profile
from ..common.times import seconds
from ..common.waiting import zk_connected
from . import quota as zk_quota
from . import status as zk_status
from . import verbs as zk_verbs
from .subtree_copy import add_copy, copy

Action = Callable[[ZkClient, argparse.Namespace], Awaitable[None]]
Subparsers = argparse._SubParsersAction  # the type has no public name

_ROOT_BY_DEFAULT: Final = {"ls", "tree", "count", "ephemerals", "sync"}


def run(words: Sequence[str]) -> int:
    """Run one subcommand and return the exit status."""
    options = _parser().parse_args(words)
    try:
        if options.action is None:
            return run_async(zk_status.status(options))
        run_async(_with_client(options))
    except Error as error:
        if not options.json:
            raise
        shown = {"error": type(error).__name__, "message": str(error)}
        code = {"code": int(error.code)} if isinstance(error, ZkError) else {}
        print(json.dumps(shown | code), file=sys.stderr)
        return 2 if isinstance(error, ConfigError) else 1
    return 0


async def _with_client(options: argparse.Namespace) -> None:
    client = ZkClient(
        options.zookeeper,
        session_timeout=options.session_timeout,
        wire_protocol=options.wire_protocol,
        client_name=COMMAND_CLIENT_NAME,
        **zk_arguments(options),
    )
    async with zk_connected(client, options.zookeeper, as_json=options.json) as zk:
        text = _waits_for(options)
        with notice(text, as_json=options.json) if text else nullcontext():
            await options.action(zk, options)


def _waits_for(options: argparse.Namespace) -> str | None:
    """Return the notice for a subcommand that takes over a second; None if it has its own."""
    ends = "Ctrl-C ends the command"
    if options.verb == "lock":
        return None
    if options.verb == "create" and options.ephemeral:
        return f"keeping the session of {options.path} open; {ends}"
    if options.verb == "watch" or getattr(options, "watch", False):
        return f"waiting for a change of {options.path}; {ends}"
    return f"waiting for the answer of a zkserver at {options.zookeeper}"


def _credential(text: str) -> tuple[str, str]:
    scheme, colon, credential = text.partition(":")
    if not scheme or not colon:
        raise argparse.ArgumentTypeError(
            "must be SCHEME:CREDENTIAL, for example digest:user:password"
        )
    return scheme, credential


def _version(text: str) -> int:
    """Parse a configuration version: hexadecimal, with or without 0x, as in zkCli."""
    return _not_negative(
        text, 16, "must be a version of the ensemble's configuration, in hexadecimal"
    )


def _zxid(text: str) -> int:
    return _not_negative(text, 0, "must be a zxid: decimal, or hexadecimal with 0x")


def _not_negative(text: str, base: int, rule: str) -> int:
    try:
        number = int(text, base)
    except ValueError:
        number = -1
    if number < 0:
        raise argparse.ArgumentTypeError(rule)
    return number


def _common() -> argparse.ArgumentParser:
    common = argparse.ArgumentParser(add_help=False)
    add_zookeeper(common)
    add_profile(common)
    add_wire_protocol(common, "zookeeper")
    common.add_argument("--json", action="store_true", help="print JSON")
    common.add_argument(
        "--auth",
        action="append",
        default=[],
        type=_credential,
        metavar="SCHEME:CREDENTIAL",
        help="authenticate first, for example with digest:user:password; repeatable. Other "
        "users of this machine can see arguments: prefer --digest-file",
    )
    common.add_argument(
        "--session-timeout",
        type=seconds,
        default=10.0,
        metavar="SECONDS",
        help="requested session timeout (default %(default)g)",
    )
    add_credentials(common, for_zkserver=True)
    return common


def _parser() -> argparse.ArgumentParser:
    found = parser("zk", "Read and change znodes, show the state of an ensemble.")
    verbs = found.add_subparsers(required=True, metavar="COMMAND")
    common = _common()

    def verb(name: str, text: str, action: Action, *, path: bool = True) -> argparse.ArgumentParser:
        each = verbs.add_parser(name, help=text, description=sentence(text), parents=[common])
        if path:
            optional = "?" if name in _ROOT_BY_DEFAULT else None
            meaning = "path of the znode" + (" (default: /)" if optional else "")
            each.add_argument("path", metavar="PATH", nargs=optional, default="/", help=meaning)
        each.set_defaults(action=action, verb=name)
        return each

    _add_reads(verb)
    _add_writes(verb)
    _add_reconfig(verb)
    _add_quota(verbs, common)
    _add_status(verbs, common)
    return found


def _add_reads(verb: Callable[..., argparse.ArgumentParser]) -> None:
    listing = verb("ls", "list the children of a znode", zk_verbs.ls)
    listing.add_argument(
        "-l", "--long", action="store_true", help="also print the metadata of each znode"
    )
    listing.add_argument("-R", "--recursive", action="store_true", help="list the whole subtree")
    listing.add_argument(
        "-w", "--watch", action="store_true", help="then wait for the next change and print it"
    )
    getting = verb("get", "print the data of a znode", zk_verbs.get)
    getting.add_argument("-s", "--stat", action="store_true", help="also print the metadata")
    getting.add_argument(
        "-w", "--watch", action="store_true", help="then wait for the next change and print it"
    )
    verb("stat", "print the metadata of a znode", zk_verbs.stat)
    watching = verb("watch", "print every change of a znode until Ctrl-C", zk_verbs.watch)
    watching.add_argument(
        "-R", "-r", "--recursive", action="store_true", help="watch the whole subtree"
    )
    watching.add_argument(
        "--after", type=_zxid, metavar="ZXID", help="start with the changes after this zxid"
    )
    watching.add_argument(
        "-n", "--count", type=int, default=0, help="exit after this number of events"
    )
    verb("tree", "print a subtree with its data", zk_verbs.tree)
    verb("getacl", "print the ACL of a znode, one entry per line", zk_verbs.getacl)
    verb("count", "print the number of descendants of a znode", zk_verbs.count)
    verb("ephemerals", "print this session's ephemeral znodes", zk_verbs.ephemerals)
    verb("whoami", "print the authenticated identities of this client", zk_verbs.whoami, path=False)
    verb("sync", "wait until the server has applied all earlier writes", zk_verbs.sync)


def _add_writes(verb: Callable[..., argparse.ArgumentParser]) -> None:
    setting = verb("set", "replace the data of a znode", zk_verbs.set_data)
    setting.add_argument("data", metavar="DATA", help="new data; '-' reads stdin")
    setting.add_argument(
        "-v",
        "--version",
        type=int,
        default=-1,
        metavar="N",
        help="fail unless the data has this version",
    )
    create = verb("create", "create a znode and print its path", zk_verbs.create)
    create.add_argument(
        "data", metavar="DATA", nargs="?", default="", help="data (default: empty); '-' reads stdin"
    )
    create.add_argument(
        "acl", metavar="ACL", nargs="?", help=f"{zk_verbs.ACL_FORM} (default: world:anyone:cdrwa)"
    )
    create.add_argument(
        "-s", "--sequence", action="store_true", help="append a sequence number to the name"
    )
    create.add_argument(
        "-e",
        "--ephemeral",
        action="store_true",
        help="keep the session open until Ctrl-C, and delete the znode then",
    )
    create.add_argument(
        "-c",
        "--container",
        action="store_true",
        help="let the server delete the znode after its last child was deleted",
    )
    create.add_argument(
        "-t",
        "--ttl",
        type=seconds,
        metavar="SECONDS",
        help="let the server delete the znode when it has no children and was not changed for "
        "this long",
    )
    create.add_argument("-p", "--parents", action="store_true", help="create missing parents")
    add_copy(verb("cp", "copy a subtree with its ACLs, without ephemeral znodes", copy))
    remove = verb("rm", "delete a znode", zk_verbs.rm)
    remove.add_argument("-r", "--recursive", action="store_true", help="delete the whole subtree")
    remove.add_argument(
        "-v",
        "--version",
        type=int,
        default=-1,
        metavar="N",
        help="fail unless the data has this version",
    )
    granting = verb("setacl", "replace the ACL of a znode", zk_verbs.setacl)
    granting.add_argument("acl", metavar="ACL", help=zk_verbs.ACL_FORM)
    granting.add_argument(
        "-v",
        "--version",
        type=int,
        default=-1,
        metavar="N",
        help="fail unless the ACL has this version (aversion)",
    )
    granting.add_argument(
        "-R", "--recursive", action="store_true", help="also replace the ACLs of all descendants"
    )
    several = verb("multi", "apply the operations of a file atomically", zk_verbs.multi, path=False)
    several.add_argument(
        "file",
        metavar="FILE",
        nargs="?",
        default="-",
        help="file with one operation per line (default: stdin): create [-e|-s|-c|-t TTL] PATH "
        "[DATA] | set PATH DATA [VERSION] | delete PATH [VERSION] | check PATH VERSION",
    )
    locked = verb("lock", "run a command while holding a lock", zk_verbs.lock)
    locked.add_argument(
        "--timeout", type=seconds, metavar="SECONDS", help="maximum wait for the lock"
    )
    locked.add_argument(
        "command",
        metavar="COMMAND",
        nargs="+",
        help="command with its arguments, after '--'; the environment variable DUOLOG_LOCK_TOKEN "
        "contains the fencing token",
    )


def _add_reconfig(verb: Callable[..., argparse.ArgumentParser]) -> None:
    members = "ID=HOST:PEER_PORT[:ELECTION_PORT][:participant|:observer][;[HOST:]CLIENT_PORT]"
    changing = verb(
        "reconfig", "change the members of the ensemble", zk_status.reconfig, path=False
    )
    changing.add_argument(
        "--add",
        action="append",
        metavar="MEMBER",
        help=f"member to add, as {members}; replaces the member with the same id",
    )
    changing.add_argument(
        "--remove", action="append", metavar="ID", help="id of a member to remove"
    )
    changing.add_argument(
        "--members",
        metavar="MEMBER[,...]",
        help="complete new list of members, instead of --add and --remove",
    )
    changing.add_argument(
        "-v",
        "--version",
        type=_version,
        metavar="HEX",
        help="fail unless the configuration has this version",
    )


def _add_quota(verbs: Subparsers[argparse.ArgumentParser], common: argparse.ArgumentParser) -> None:
    text = "limit the number of znodes or the size of a subtree"
    quota = verbs.add_parser("quota", help=text, description=sentence(text))
    kinds = quota.add_subparsers(required=True, metavar="set|list|del")
    for name, text, action in (
        ("set", "set limits for a subtree", zk_quota.set_quota),
        ("list", "print the limits and the usage of a subtree", zk_quota.list_quota),
        (
            "del",
            "remove the given limits of a subtree, or all of them without options",
            zk_quota.delete_quota,
        ),
    ):
        each = kinds.add_parser(name, help=text, description=sentence(text), parents=[common])
        each.add_argument("path", metavar="PATH", help="root of the subtree")
        each.set_defaults(action=action, verb="quota")
        if name != "list":
            for short, field, help_text in zk_quota.OPTIONS:
                if name == "set":
                    each.add_argument(short, dest=field, type=int, metavar="N", help=help_text)
                else:
                    each.add_argument(short, dest=field, action="store_true", help=help_text)


def _add_status(
    verbs: Subparsers[argparse.ArgumentParser], common: argparse.ArgumentParser
) -> None:
    """Add the subcommand `status`. It must work while no session can be opened, so it gets no
    client."""
    text = "print the role, epoch, lag and number of clients of every server of the ensemble"
    ends = "The exit status is 0 if a quorum serves clients, otherwise 1."
    description = f"{sentence(text)} {ends}"
    status = verbs.add_parser("status", help=text, description=description, parents=[common])
    status.add_argument(
        "--server",
        dest="zookeeper",
        default=argparse.SUPPRESS,
        metavar="HOST:PORT[,...]",
        help="address of one or more servers, which name the other members; same as --zookeeper",
    )
    status.add_argument(
        "--timeout",
        type=seconds,
        default=WORD_SECONDS,
        metavar="SECONDS",
        help="maximum time to wait for the answer of a server (default %(default)g)",
    )
    status.add_argument(
        "--all",
        action="store_true",
        help="exit with status 0 only if every member serves clients",
    )
    status.add_argument(
        "--wait",
        type=seconds,
        default=0.0,
        metavar="SECONDS",
        help="repeat the query until the exit status is 0, for at most this long",
    )
    status.set_defaults(action=None)
