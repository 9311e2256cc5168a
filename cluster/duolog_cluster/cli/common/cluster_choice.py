"""Chooses the one cluster that a command works on: its brokers, its zkservers and its registry.

The first of these sources that names a cluster is chosen: the flags, the environment variables, the
default profile, the project's background cluster, and the default ports. If that source lacks an
address, a later one supplies it only if both have an address in common. A profile's login is used
only if the profile is the chosen source, so it is never sent to another cluster.
"""

import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from duolog_protocol.addresses import parse_address
from duolog_runtime.settings.problems import UsageError

from ..output import without_password
from .profiles import KEYS, VARIABLE, Fallback, Inherited, read_profiles, state_path

DEFAULT_BOOTSTRAP: Final = "127.0.0.1:9092"
DEFAULT_ZOOKEEPER: Final = "127.0.0.1:2181"
OTHER_SOURCES: Final = "the default profile, the project's background cluster"
"""For help texts: the sources between a variable and a default port."""
_FILE_VARIABLE: Final = "DUOLOG_COMMAND_CONFIG"
_OF_ZKSERVER: Final = ("command_config", "digest_file")
"""The other options of a login describe the brokers. A file has `zookeeper.ssl.` settings."""
_SCHEMA_OPTIONS: Final = ("decode", "encode", "value_subject", "key_subject", "message")
"""With one of these, a command for the brokers also needs the registry."""
_ANSWER_SECONDS: Final = 5.0

ReadFile = Callable[[str], Mapping[str, str]]
"""Returns the settings in a client's properties file."""


class _Part(NamedTuple):
    flag: str
    variable: str
    default: str
    noun: str


_PARTS: Final = {
    "bootstrap_servers": _Part("-b", "DUOLOG_BOOTSTRAP_SERVERS", DEFAULT_BOOTSTRAP, "brokers"),
    "zookeeper": _Part("-z", "DUOLOG_ZOOKEEPER", DEFAULT_ZOOKEEPER, "zookeeper"),
    "registry": _Part("-r", "SCHEMA_REGISTRY_URL", "127.0.0.1:8081", "registry"),
}


class ClusterSource(NamedTuple):
    """A place that names a cluster. `addresses` has the keys of `_PARTS` that it knows."""

    name: str
    addresses: Mapping[str, str]
    login: Mapping[str, str] | None = None
    """The options of a profile, which replace those of the variables."""

    def is_same_cluster(self, other: ClusterSource) -> bool:
        """Return whether both have a server in common, and disagree about none."""
        shared = self.addresses.keys() & other.addresses.keys()
        return bool(shared) and not self.differences(other)

    def differences(self, other: ClusterSource) -> list[str]:
        """Return the parts for which the two sources name different servers."""
        return [
            part
            for part, address in self.addresses.items()
            if part in other.addresses and not _servers(address) & _servers(other.addresses[part])
        ]


_DEFAULT_PORTS: Final = ClusterSource(
    "the default ports", {name: part.default for name, part in _PARTS.items()}
)


def choose_cluster(given: dict[str, Any], read_file: ReadFile) -> None:
    """Complete the parsed options of a command with its addresses and login. Raises ConfigError."""
    if "profile" not in given:
        return
    main = next(part for part in _PARTS if part in given)
    flags = {name: given[name] for name in ("profile", *_PARTS) if type(given.get(name)) is str}
    for name, value in flags.items():
        _require_value(_PARTS[name].flag if name in _PARTS else "--profile", value)

    needed = [main]
    if any(map(given.get, _SCHEMA_OPTIONS)) and "registry" not in flags:
        needed.append("registry")
    copies_schemas = given.get("to") or given.get("to_registry")
    copies_schemas = copies_schemas or (given.get("imports_records") and given["json_lines"])
    sources = _Sources(given, read_file, needed)
    chosen = sources.choose(flags, main)
    if chosen.login is not None:
        _take_login(given, chosen.login, main)

    for name, part in _PARTS.items():
        is_unused = name == "registry" and name not in needed and not copies_schemas
        if name not in given or name in flags or is_unused:
            continue
        address = chosen.addresses.get(name) or sources.complete(chosen, name)
        if name in needed and not address:
            rule = f"{chosen.name} has no {part.noun}: add it with {part.flag}"
            raise UsageError(part.flag, "", rule)
        if name not in needed and address == part.default and chosen.login is None:
            continue  # only a guess, because a cluster at the default ports need not have zkservers
        if address:
            given[name] = Inherited(address)
        elif chosen.login is not None or not given.get("verifies_zookeeper"):
            given[name] = None


class _Sources:
    """Reads the sources in their order, and only as far as necessary."""

    def __init__(self, given: Mapping[str, Any], read_file: ReadFile, needed: list[str]) -> None:
        self._file: str = given.get("command_config", os.environ.get(_FILE_VARIABLE)) or ""
        self._is_file_a_flag = type(given.get("command_config")) is str
        self._read_file = read_file
        self._needed = needed

    def choose(self, flags: Mapping[str, str], main: str) -> ClusterSource:
        """Return the first source that names a cluster. A flag for another part only adds to it."""
        if "profile" in flags:
            profile = self._profile(flags["profile"])
            return profile._replace(addresses=self._brokers_of_flag() | dict(profile.addresses))
        if main in flags:
            name = f"the cluster of {_PARTS[main].flag} {without_password(flags[main])}"
            return ClusterSource(name, flags)
        if main == "bootstrap_servers" and (brokers := self._brokers_of_flag()):
            return ClusterSource(f"the cluster of {self._file}", brokers)

        variables = self._variables()
        if VARIABLE in os.environ:
            return self._profile_of_variable(variables)

        # Other programs read SCHEMA_REGISTRY_URL too, so it alone redirects no other command.
        if variables.addresses.keys() - ({"registry"} - {*self._needed}):
            return variables
        return next(self._stored(has_login=bool(self._file)))

    def complete(self, chosen: ClusterSource, part: str) -> str:
        """Return the address of a part from another source of the same cluster, or nothing."""
        if chosen.login is not None:
            return ""
        variables = self._variables()
        if part in variables.addresses:
            return variables.addresses[part] if chosen.is_same_cluster(variables) else ""
        for source in self._stored(is_optional=True):
            if chosen.is_same_cluster(source):
                return source.addresses.get(part, "")
        return ""

    def _stored(
        self, *, has_login: bool = False, is_optional: bool = False
    ) -> Iterator[ClusterSource]:
        if not has_login and (name := read_profiles().default):
            yield self._profile(name)
        try:
            yield from _background_cluster()
        except UsageError:
            if not is_optional:
                raise
        yield _DEFAULT_PORTS

    def _brokers_in(self, file: str) -> dict[str, str]:
        servers = file and self._read_file(file).get("bootstrap.servers")
        return {"bootstrap_servers": servers} if servers else {}

    def _brokers_of_flag(self) -> dict[str, str]:
        return self._brokers_in(self._file) if self._is_file_a_flag else {}

    def _profile(self, name: str) -> ClusterSource:
        profile = read_profiles().get(name)
        addresses = {part: profile[part] for part in _PARTS if part in profile}
        if "bootstrap_servers" not in addresses and "bootstrap_servers" in self._needed:
            addresses |= self._brokers_in(profile.get("command_config", ""))
        return ClusterSource(f"profile {name!r}", addresses, profile)

    def _variables(self) -> ClusterSource:
        names = {name: x.variable for name, x in _PARTS.items() if x.variable in os.environ}
        addresses = {name: os.environ[variable] for name, variable in names.items()}
        if "bootstrap_servers" not in addresses and (brokers := self._brokers_in(self._file)):
            addresses |= brokers
            names["bootstrap_servers"] = self._file
        return ClusterSource(f"the cluster of {' and '.join(names.values())}", addresses)

    def _profile_of_variable(self, variables: ClusterSource) -> ClusterSource:
        _require_value(VARIABLE, os.environ[VARIABLE])
        profile = self._profile(os.environ[VARIABLE])
        if profile.differences(variables):
            rule = (
                f"{VARIABLE} selects {profile.name}, which is not {variables.name}: unset one of "
                "them, or choose with --profile"
            )
            raise UsageError(VARIABLE, os.environ[VARIABLE], rule)
        if profile.is_same_cluster(variables):
            profile = profile._replace(addresses={**variables.addresses, **profile.addresses})
        login = {"command_config": self._file} if self._file else {}
        return profile._replace(login={**login, **(profile.login or {})})


def _require_value(name: str, value: str) -> None:
    if not value.strip():
        rule = f"{name} is empty: give it a value, or leave it out to use the default cluster"
        raise UsageError(name, value, rule)


def _take_login(given: dict[str, Any], login: Mapping[str, str], main: str) -> None:
    """Replace the login options by those of a profile, except those that are flags."""
    for key in _OF_ZKSERVER if main == "zookeeper" else [x for x in KEYS if x not in _PARTS]:
        if key in given and isinstance(given[key], Fallback | Inherited | None):
            unset = given[key] if isinstance(given[key], Fallback) else None
            given[key] = Inherited(login[key]) if key in login else unset


def _servers(addresses: str) -> set[str]:
    """Return each HOST:PORT of a list or a URL, with the chroot, in a form that can be compared."""
    chroot = "" if "://" in addresses else addresses.partition("/")[2].strip().strip("/")
    servers = set()
    for address in addresses.lower().split(","):
        server = address.strip().rpartition("://")[2].rpartition("@")[2].partition("/")[0]
        servers.add(re.sub(r"^(localhost|\[::1\]):", "127.0.0.1:", server) + "/" + chroot)
    return servers


def _background_cluster() -> Iterator[ClusterSource]:
    """Yield the cluster that `duolog up --detach` has started for this project, if there is one."""
    if not any(Path(state_path()).glob("*/record.json")):  # spares most commands the imports
        return
    from .detached_selection import nearest
    from .detached_state import STATUS, listed_clusters

    try:
        directory = Path.cwd()
    except FileNotFoundError:
        return
    with listed_clusters(prunes=False) as clusters:
        near = [cluster for cluster in nearest(clusters) if cluster.record.project]
    own = [cluster for cluster in near if directory.is_relative_to(cluster.record.project)]
    running = [cluster for cluster in own if cluster.is_running]

    # After a crash, the default port may belong to another project's cluster.
    _, default_port = parse_address(DEFAULT_BOOTSTRAP)
    for cluster in [] if running else own:
        record = cluster.record
        if record.ports and default_port not in record.ports and not record.is_dismissed:
            rule = f"{record} has ended: start it again, or forget it with `duolog down`"
            raise UsageError("-b", "", rule)
    if len(running) > 1:
        listed = "; ".join(str(cluster.record) for cluster in running)
        rule = f"this project has {len(running)} clusters, so give the address of one: {listed}"
        raise UsageError("-b", "", rule)

    for cluster in running:
        if not (answer := cluster.ask(STATUS, _ANSWER_SECONDS)):
            raise UsageError("-b", "", f"{cluster.record} is not ready: see `duolog status`")
        summary = json.loads(answer)["summary"]
        summary["registry"] = summary.get("registry_url")
        addresses = {part: summary[part] for part in _PARTS if summary.get(part)}
        yield ClusterSource(str(cluster.record), addresses)
