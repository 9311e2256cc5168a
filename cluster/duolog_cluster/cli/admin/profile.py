"""`duolog profile set|list|use|delete`: store the addresses and login of a cluster under a name."""

from __future__ import annotations

import argparse
import json
import os
import re
from collections.abc import Sequence

from duolog_protocol.errors import ConfigError

from ..common import parser, sentence, table
from ..common.credentials import add_login
from ..common.notices import say
from ..common.profiles import FILES, KEYS, Profiles, path_of_profiles, read_profiles, write_profiles
from ..output import without_password


def run(words: Sequence[str]) -> int:
    """Run one subcommand."""
    options = _parser().parse_args(words)
    options.action(options, read_profiles())
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "profile",
        "Store the addresses and the login of a cluster under a name, for --profile NAME.\n"
        "The file is ~/.config/duolog/profiles.toml. It has the paths of password files, and not\n"
        "their content. A login in the URL of a registry is stored as it is.",
    )
    verbs = command.add_subparsers(required=True, metavar="set|list|use|delete")

    def subcommand(name: str, text: str) -> argparse.ArgumentParser:
        each = verbs.add_parser(name, help=text, description=sentence(text))
        each.set_defaults(action={"set": _set, "list": _list, "use": _use, "delete": _delete}[name])
        return each

    change = subcommand("set", "create or change a profile; an empty value removes an option")
    change.add_argument("name", metavar="NAME", help="name of the profile")
    change.add_argument(
        "-b", "--bootstrap-servers", metavar="HOST:PORT[,...]", help="addresses of the brokers"
    )
    change.add_argument("-z", "--zookeeper", metavar="HOST:PORT[,...]", help="the zkservers")
    change.add_argument("-r", "--registry", metavar="URL", help="the schema registry")
    change.add_argument("--command-config", metavar="FILE", help="properties file of a client")
    change.add_argument("--digest-file", metavar="FILE", help="USER:PASSWORD for the zkservers")
    change.add_argument(
        "--wire-protocol", choices=["auto", "native", "kafka"], help="protocol of the brokers"
    )
    add_login(change)
    listing = subcommand("list", "list the profiles; * marks the default")
    listing.add_argument("--json", action="store_true", help="print JSON")
    use = subcommand("use", "choose the profile of commands without an address")
    use.add_argument("name", nargs="?", default="", metavar="NAME", help="default: no profile")
    subcommand("delete", "delete a profile").add_argument(
        "name", metavar="NAME", help="name of the profile"
    )
    return command


def _set(options: argparse.Namespace, profiles: Profiles) -> None:
    if not re.fullmatch(r"\w[\w.-]*", options.name):
        raise ConfigError("NAME", options.name, "must consist of letters, digits, '.', '_' and '-'")
    profile = profiles.by_name.setdefault(options.name, {})
    for key in KEYS:
        if value := getattr(options, key):
            if key in FILES and not os.path.isfile(value):
                raise ConfigError(key, value, "must be a file")
            profile[key] = os.path.abspath(value) if key in FILES else value
        elif value is not None:
            profile.pop(key, None)
    write_profiles(profiles)
    if "@" in (options.registry or ""):
        say("the file now has the registry's password; only you can read it")
    print(f"stored {options.name} in {path_of_profiles()}")


def _list(options: argparse.Namespace, profiles: Profiles) -> None:
    shown = {
        name: {key: without_password(x) if key == "registry" else x for key, x in values.items()}
        for name, values in profiles.by_name.items()
    }
    if options.json:
        print(json.dumps({"default": profiles.default or None, "profiles": shown}))
        return
    columns = ("bootstrap_servers", "zookeeper", "registry", "sasl_plain_username")
    rows = [
        [name + "*" * (name == profiles.default), *(values.get(key, "-") for key in columns)]
        for name, values in shown.items()
    ]
    print(table(["profile", "brokers", "zookeeper", "registry", "user"], rows))


def _use(options: argparse.Namespace, profiles: Profiles) -> None:
    if options.name:
        profiles.get(options.name)
    write_profiles(profiles._replace(default=options.name))
    print(f"commands without an address use {options.name or 'no profile'}")


def _delete(options: argparse.Namespace, profiles: Profiles) -> None:
    profiles.get(options.name)
    del profiles.by_name[options.name]
    write_profiles(profiles._replace(default="") if profiles.default == options.name else profiles)
    print(f"deleted {options.name}")
