"""Profiles: the addresses and login options of one cluster, stored under a name.

The module `cluster_choice` decides when a command uses a profile.
"""

import argparse
import json
import os
from pathlib import Path
from typing import Final, NamedTuple

from duolog_runtime.settings.problems import UsageError

VARIABLE: Final = "DUOLOG_PROFILE"
FILES: Final = (
    "command_config", "ssl_cafile", "ssl_certfile", "ssl_keyfile", "sasl_password_file",
    "sasl_token_file", "digest_file",
)  # fmt: skip
KEYS: Final = (
    "bootstrap_servers", "zookeeper", "registry", "security_protocol", "sasl_mechanism",
    "sasl_plain_username", "wire_protocol", *FILES,
)  # fmt: skip


class Fallback(str):
    """A built-in default, which a settings file or a profile can replace."""


class Inherited(str):
    """The value of a profile, or of an environment variable, which `--profile` can replace."""


def default_of(variable: str, fallback: str | None = None) -> str | None:
    """Return the default of an option that has an environment variable."""
    if variable in os.environ:
        return Inherited(os.environ[variable])
    return None if fallback is None else Fallback(fallback)


class Profiles(NamedTuple):
    """The content of the file."""

    default: str
    by_name: dict[str, dict[str, str]]

    def get(self, name: str) -> dict[str, str]:
        """Return a profile. Raises ConfigError."""
        if name not in self.by_name:
            known = f"use {', '.join(self.by_name)}, or " if self.by_name else ""
            rule = f"profile {name!r} does not exist: {known}see `duolog help profile set`"
            raise UsageError("profile", name, rule)
        return self.by_name[name]


def path_of_profiles() -> Path:
    """Return the place of the file."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return Path(base, "duolog", "profiles.toml")


def state_path() -> str:
    """Return the directory with the folders of the background clusters. It need not exist."""
    # TMPDIR and XDG_RUNTIME_DIR would not do: they vary between shells, or vanish at logout.
    base = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return os.path.abspath(f"{base}/duolog")


def read_profiles() -> Profiles:
    """Read the file; there are no profiles without it. Raises ConfigError."""
    path = str(path_of_profiles())
    if not os.path.exists(path):
        return Profiles("", {})
    import tomllib

    from duolog_runtime.settings.text_files import read_small_text

    try:
        found = tomllib.loads(read_small_text("profiles", path))
    except tomllib.TOMLDecodeError as error:
        raise UsageError("profiles", path, f"{path} is not valid TOML: {error}") from error
    default, by_name = found.pop("default", ""), found.pop("profiles", {})
    if found or not isinstance(default, str) or not isinstance(by_name, dict):
        raise UsageError(
            "profiles",
            path,
            f'{path} may contain only default = "NAME" and [profiles.NAME] sections',
        )
    for name, values in by_name.items():
        for key, value in values.items() if isinstance(values, dict) else [(name, None)]:
            if key not in KEYS or not isinstance(value, str):
                rule = (
                    f"{path}: invalid entry {key!r} in profile {name!r}; values must be strings, "
                    f"and the valid keys are {', '.join(KEYS)}"
                )
                raise UsageError("profiles", path, rule)
    return Profiles(default, by_name)


def write_profiles(profiles: Profiles) -> None:
    """Replace the file in one step. Only its owner can read it: a URL may contain a password."""
    import tempfile

    def quoted(text: str) -> str:
        return json.dumps(text, ensure_ascii=False)

    lines = [f"default = {quoted(profiles.default)}"]
    for name, values in profiles.by_name.items():
        lines += ["", f"[profiles.{quoted(name)}]"]
        lines += [f"{key} = {quoted(value)}" for key, value in values.items()]
    path = path_of_profiles().resolve()
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile("wb", dir=path.parent, delete=False) as file:
        file.write("\n".join([*lines, ""]).encode(errors="replace"))
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, path)


def add_profile(to: argparse._ActionsContainer) -> None:
    """Add --profile."""
    to.add_argument(
        "--profile",
        metavar="NAME",
        help=f"saved connection profile to use (default when no address is given: ${VARIABLE}, or "
        "the one chosen with `duolog profile use`)",
    )
