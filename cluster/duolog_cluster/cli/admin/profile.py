"""`duolog profile set|list|use|delete`: store the addresses and login of a cluster under a name."""

import argparse
import json
import os
import re
from collections.abc import Sequence

from duolog_runtime.settings.problems import UsageError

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
        "Save a cluster's addresses and credentials for use with --profile NAME.\n"
        "Profiles are kept in ~/.config/duolog/profiles.toml. For password files, only the path "
        "is\n"
        "saved. Credentials in a registry URL are saved in plain text.",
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
    change.add_argument(
        "-z", "--zookeeper", metavar="HOST:PORT[,...]", help="addresses of the zkservers"
    )
    change.add_argument("-r", "--registry", metavar="URL", help="URL of the schema registry")
    change.add_argument("--command-config", metavar="FILE", help="Kafka client properties file")
    change.add_argument(
        "--digest-file", metavar="FILE", help="file containing USER:PASSWORD for the zkservers"
    )
    change.add_argument(
        "--wire-protocol",
        choices=["auto", "native", "kafka"],
        help="wire protocol to use with the brokers",
    )
    add_login(change)
    listing = subcommand("list", "list the profiles; * marks the default")
    listing.add_argument("--json", action="store_true", help="print JSON")
    use = subcommand("use", "set the default profile, which commands use when no address is given")
    use.add_argument(
        "name",
        nargs="?",
        default="",
        metavar="NAME",
        help="profile to use by default; omit it to clear the default",
    )
    subcommand("delete", "delete a profile").add_argument(
        "name", metavar="NAME", help="name of the profile"
    )
    return command


def _set(options: argparse.Namespace, profiles: Profiles) -> None:
    if not re.fullmatch(r"\w[\w.-]*", options.name):
        raise UsageError(
            "NAME",
            options.name,
            f"invalid profile name {options.name!r}: use only letters, digits, '.', '_' and '-'",
        )
    profile = profiles.by_name.setdefault(options.name, {})
    _require_one_cluster(options, profile)
    for key in KEYS:
        if value := getattr(options, key):
            if key in FILES and not os.path.isfile(value):
                raise UsageError(
                    key,
                    value,
                    f"the file {value!r} given for {key} does not exist or is not a regular file",
                )
            profile[key] = os.path.abspath(value) if key in FILES else value
        elif value is not None:
            profile.pop(key, None)
    write_profiles(profiles)
    if "@" in (options.registry or ""):
        say("the file now contains the registry's password; only you can read it")
    print(f"stored {options.name} in {path_of_profiles()}")


def _require_one_cluster(options: argparse.Namespace, profile: dict[str, str]) -> None:
    """Refuse to replace all brokers and keep other addresses, which may be the old cluster's."""
    old, new = profile.get("bootstrap_servers"), options.bootstrap_servers
    if not (old and new) or set(old.split(",")) & set(new.split(",")):
        return
    for flag, key in ("-z", "zookeeper"), ("-r", "registry"):
        if key in profile and getattr(options, key) is None:
            rule = (
                f"profile {options.name!r} gets other brokers, but still has {flag} "
                f"{without_password(profile[key])}: repeat that address to keep it, give the new "
                f"one, or remove it with {flag} ''"
            )
            raise UsageError("-b", new, rule)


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
