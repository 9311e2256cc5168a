"""`duolog user list|set|delete`: manage the users that log in with a password."""

import argparse
import getpass
import json
import sys
from collections.abc import Sequence
from functools import partial

from duolog import Error
from duolog_runtime.settings.text_files import read_secret

from ...operations.access_plans import plan_password, plan_user_deletion
from ..common import add_bootstrap, parser, run_async, sentence, table
from ..common.consent import carry_out
from ..common.waiting import admin_of


def run(words: Sequence[str]) -> int:
    """Run one subcommand."""
    options = _parser().parse_args(words)
    if options.action is _set:
        options.password = _new_password(options)
    run_async(options.action(options))
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser("user", "List, create and delete SASL PLAIN and SCRAM users.")
    verbs = command.add_subparsers(required=True, metavar="list|set|delete")
    for name, text, action in (
        ("list", "list the users, except those in the brokers' sasl_users_file", _list),
        ("set", "create a user, or change a user's password", _set),
        ("delete", "delete a user, but keep the user's ACLs and quotas", _delete),
    ):
        each = verbs.add_parser(name, help=text, description=sentence(text))
        each.set_defaults(action=action)
        if action is _list:
            each.add_argument("--json", action="store_true", help="print JSON")
        else:
            each.add_argument("name", metavar="NAME", help="name of the user")
        if action is _set:
            each.add_argument(
                "--new-password-file",
                metavar="FILE",
                help="file containing the new password (default: prompt on a terminal, otherwise "
                "read stdin)",
            )
        add_bootstrap(each)
    return command


def _new_password(options: argparse.Namespace) -> str:
    if options.new_password_file or not sys.stdin.isatty():
        return read_secret("new_password_file", options.new_password_file or "/dev/stdin")
    try:
        password = getpass.getpass(f"new password for {options.name}: ")
        if getpass.getpass("again: ") == password:
            return password
    except EOFError:
        raise Error("no password was entered, so nothing was changed") from None
    raise Error("the passwords do not match, so nothing was changed")


async def _list(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        found = await admin.describe_users()
    rows = [(user, ",".join(sorted(mechanisms))) for user, mechanisms in found.items()]
    print(json.dumps(found) if options.json else table(["user", "mechanisms"], rows))


async def _set(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        await carry_out(partial(plan_password, admin, options.name, options.password, is_new=False))


async def _delete(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        await carry_out(partial(plan_user_deletion, admin, options.name))
