"""What a cluster with IAM logins takes from the process that runs the tests.

The cluster adopts the suite's AWS region and certificate authorities. All clusters of a process
also share one authority and one secret key, because a program may keep its TLS context and its AWS
session from one test to the next.
"""

import configparser
import os
import secrets
from functools import cache
from typing import Final, NamedTuple

from .certificates import Authority
from .trust import TRUST_VARIABLES

REGION_VARIABLES: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")


class IamSuite(NamedTuple):
    """These facts are passed to an isolated cluster, whose own environment is out of date."""

    authority_pem: str
    admin_password: str
    regions: dict[str, str]
    """Those of REGION_VARIABLES for which the suite has a region."""
    trust: dict[str, str]
    """Those of TRUST_VARIABLES that are set."""


def current_suite() -> IamSuite:
    """Return the facts of this process."""
    regions = _variables(REGION_VARIABLES)
    if not regions and (region := _region_of_profile()):
        regions = dict.fromkeys(REGION_VARIABLES, region)
    authority_pem, admin_password = _identity()
    return IamSuite(authority_pem, admin_password, regions, _variables(TRUST_VARIABLES))


@cache
def _identity() -> tuple[str, str]:
    return Authority.create("duolog-ca").pem, secrets.token_hex(16)


def _variables(names: tuple[str, ...]) -> dict[str, str]:
    return {name: os.environ[name] for name in names if os.environ.get(name)}


def _region_of_profile() -> str | None:
    profile = os.environ.get("AWS_DEFAULT_PROFILE") or os.environ.get("AWS_PROFILE") or "default"
    path = os.path.expanduser(os.environ.get("AWS_CONFIG_FILE", "~/.aws/config"))
    parser = configparser.RawConfigParser(strict=False)
    try:
        parser.read(path, encoding="utf-8")
    except configparser.Error, ValueError:
        return None  # AWS's libraries report a damaged file
    section = profile if profile == "default" else f"profile {profile}"
    return parser.get(section, "region", fallback=None)
