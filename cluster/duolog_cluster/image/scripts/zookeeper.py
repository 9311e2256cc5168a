"""The scripts that talk to a zkserver: `zkCli`, `zookeeper-shell`, and the flag `--zookeeper`."""

import argparse
import asyncio
import json
import os
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, NoReturn

from duolog import Stat, ZkClient
from duolog.acls import CREATOR_ALL_ACL
from duolog.zk.greeter import SASL_IF_OFFERED
from duolog_protocol import errors
from duolog_protocol.addresses import split_address
from duolog_protocol.zk.stored_keys import without_keys
from duolog_protocol.zk.zk_messages import COMMAND_CLIENT_NAME
from duolog_runtime.daemon.config import is_loopback, require

from ...cli.common import run_async
from ...cli.common.credentials import ConnectionOptions
from ...cli.common.notices import notice, say
from ...cli.common.waiting import PATIENCE_S, zk_connected
from ...cli.zk.verbs import parse_acl
from ..jaas_logins import jaas_login

_COMMANDS: Final = {
    "ls": ("-s",),
    "get": ("-s",),
    "stat": (),
    "create": ("-s", "-e", "-c"),
    "set": ("-s",),
    "delete": (),
    "deleteall": (),
}
"""The commands of the shell, and their flags without a value."""
_FAILURES: Final[dict[type[Exception], str]] = {
    errors.NoNodeError: "Node does not exist:",
    errors.NodeExistsError: "Node already exists:",
    errors.NotEmptyError: "Node not empty:",
    errors.BadVersionError: "version No is not valid :",
    errors.NoAuthError: "Insufficient permission :",
}


class _ShellParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Raise Error. `message` is left out, because it can quote a password."""
        raise errors.Error(
            f"give one command out of {', '.join(_COMMANDS)}, as --help shows; `duolog help zk` "
            "has further commands and flags, logins and TLS"
        )


def run_shell(tool: str, words: Sequence[str]) -> int:
    """Run one command of ZooKeeper's shell, and return its exit status. Raises Error."""
    shell_parser = _ShellParser(tool)
    shell_parser.add_argument("-server" if tool == "zkCli" else "server", default="localhost:2181")
    shell_parser.add_argument("-timeout", type=int, metavar="MS", help="has no effect")
    commands = shell_parser.add_subparsers(dest="command", required=True)
    for name, flags in _COMMANDS.items():
        each = commands.add_parser(name)
        each.add_argument("path")
        for flag in flags:
            each.add_argument(flag, action="store_true")
        if name in ("create", "set"):
            each.add_argument("data", type=os.fsencode, nargs="?" if name == "create" else None)
        if name == "create":
            each.add_argument("acl", nargs="?")
        if name in ("set", "delete"):
            each.add_argument("-v", type=int, default=-1, metavar="VERSION")
    options = shell_parser.parse_args(words)
    print(f"Connecting to {options.server}")
    try:
        run_async(_run(options))
    except tuple(_FAILURES) as error:
        print(_FAILURES[type(error)], options.path, file=sys.stderr)
        return 1
    return 0


def _session(hosts: str, connection: ConnectionOptions) -> AbstractAsyncContextManager[ZkClient]:
    for name in ("CLIENT_JVMFLAGS", "JVMFLAGS", "KAFKA_OPTS"):
        if "zookeeper.client.secure=true" in os.environ.get(name, "").lower():
            raise errors.Error(
                f"{name} asks for TLS to the zkserver, which this script lacks: use --ssl-cafile "
                "with a command of `duolog help zk`, or Kafka's scripts with --bootstrap-server"
            )
    client = ZkClient(hosts, client_name=COMMAND_CLIENT_NAME, **connection.zk_arguments())
    return zk_connected(client, hosts, as_json=False)


async def _run(options: argparse.Namespace) -> None:
    command, path = options.command, options.path
    async with _session(options.server, ConnectionOptions()) as zk:
        print("\nWATCHER::\n\nWatchedEvent state:SyncConnected type:None path:null", flush=True)
        if command == "create":
            acl = None if options.acl is None else parse_acl(options.acl)
            if options.c and (options.e or options.s):
                raise errors.Error("-c cannot be combined with -s or -e")
            new = await zk.create(
                path, options.data, acl, options.e, options.s, container=options.c
            )
            print(f"Created {new}", file=sys.stderr)
        elif command == "delete":
            await zk.delete(path, options.v)
        elif command == "deleteall":
            await zk.get_children(path)  # a missing znode is an error
            await zk.delete(path, recursive=True)
        elif command == "set":
            stat = await zk.set(path, options.data, options.v)
            if options.s:
                _print_stat(stat)
        else:
            await _read(zk, command, path, has_stat=command == "stat" or options.s)


async def _read(zk: ZkClient, command: str, path: str, *, has_stat: bool) -> None:
    stored, stat = await zk.get(path)
    if command == "ls":
        print(f"[{', '.join(sorted(await zk.get_children(path)))}]")
    elif command == "get":
        if (data := without_keys(zk.chroot + path, stored)) != stored:
            say("the SCRAM keys are hidden: do not write this data back")
        print("null" if data is None else data.decode(errors="replace"))
    if has_stat:
        _print_stat(stat)


def _print_stat(stat: Stat) -> None:
    created, modified = (
        time.strftime("%a %b %d %H:%M:%S %Z %Y", time.localtime(each // 1000))
        for each in (stat.ctime, stat.mtime)
    )
    print(
        f"cZxid = {stat.czxid:#x}\nctime = {created}\nmZxid = {stat.mzxid:#x}\n"
        f"mtime = {modified}\npZxid = {stat.pzxid:#x}\ncversion = {stat.cversion}\n"
        f"dataVersion = {stat.version}\naclVersion = {stat.aversion}\n"
        f"ephemeralOwner = {stat.ephemeral_owner % 2**64:#x}\n"
        f"dataLength = {stat.data_length}\nnumChildren = {stat.num_children}"
    )


async def registered_brokers(hosts: str, connection: ConnectionOptions) -> str:
    """Wait for a broker, and return the listeners with the connection's protocol. Raises Error."""
    protocol = connection.client_arguments.get("security_protocol", "PLAINTEXT")
    clock = asyncio.get_running_loop().time
    end = clock() + (PATIENCE_S.get() or 0)
    async with _session(hosts, connection) as zk:
        with notice(f"waiting for a broker to register at {hosts}"):
            while not (listeners := await _listeners(zk)):
                if clock() > end:
                    raise errors.Error(f"--zookeeper needs a running broker: start one for {hosts}")
                await asyncio.sleep(0.2)
    addresses = [address for address, each in listeners.items() if each == protocol]
    if not addresses:
        raise errors.Error(
            f"no broker at {hosts} has a listener with {protocol}: use --bootstrap-server, and "
            "give a login with --command-config"
        )
    # A listener on localhost is meant for the host, and not for other containers.
    reachable = [each for each in addresses if not is_loopback(split_address(each).host)]
    return ",".join(reachable or addresses)


async def store_passwords(
    hosts: str, connection: ConnectionOptions, user: str, added: Mapping[str, tuple[str, int]]
) -> bool:
    """Write SCRAM credentials into the user's znode, as Kafka's script does. Raises Error.

    `added` has a password and iterations for each mechanism. As in Kafka, the ACLs of the znodes
    decide, and a new znode is closed if the script has a login. Returns False if the ACLs refuse.
    """
    from duolog_runtime.security.sasl_client import ITERATIONS, salted_password
    from kbroker.security.pure import quotas, users, znodes

    settings = {}
    for name, (password, iterations) in added.items():
        require(name in users.HASHES, "--add-config", name, f"must be {' or '.join(users.HASHES)}")
        rule = f"must be from {ITERATIONS[0]} to {ITERATIONS[-1]}"
        require(iterations in ITERATIONS, "iterations", iterations, rule)
        salted = await salted_password(name, password, salt := os.urandom(24), iterations)
        settings[name] = znodes.credential_text(users.credential_of(name, salted, salt, iterations))
    if login := jaas_login(os.environ.get("KAFKA_OPTS", ""), "Client"):
        connection.auth = [(SASL_IF_OFFERED, ":".join(login))]
    path = znodes.entity_path(((quotas.USER, user),))
    async with _session(hosts, connection) as zk:
        with suppress(errors.NoAuthError):
            acl = CREATOR_ALL_ACL if connection.zk_arguments()["auth_data"] else None
            await zk.ensure_path(path.rpartition("/")[0])
            await zk.ensure_path(path, acl)
            while True:  # another script can change the same user
                data, stat = await zk.get(path)
                try:
                    merged = znodes.decode_settings(data or b"") | settings
                except ValueError as error:
                    raise errors.Error(f"{path}: {error}; delete this znode") from None
                with suppress(errors.BadVersionError):
                    await zk.set(path, znodes.encode_settings(merged), stat.version)
                    return True
    return False


async def _listeners(zk: ZkClient) -> dict[str, str]:
    """Return the security protocol of each advertised address."""
    protocols = {}
    with suppress(errors.NoNodeError):
        for broker_id in await zk.get_children("/brokers/ids"):
            data, _ = await zk.get(f"/brokers/ids/{broker_id}")
            with suppress(ValueError, KeyError, TypeError):  # the znode is no registration
                broker = json.loads(data or b"")
                for name, address in (each.split("://") for each in broker["endpoints"]):
                    protocols[address] = broker["listener_security_protocol_map"][name]
    return protocols
