"""Reads the file of SASL users and passwords that the setting `sasl_users_file` names.

Both daemons use it. An error names the number of the line, but never shows its content.
"""

import os
from typing import Final

from duolog_protocol.errors import ConfigError

from ..settings.text_files import NOT_UTF_8
from ..system import is_readable_by_others

MAX_USERS_FILE_BYTES: Final = 4 * 1024 * 1024


def read_users(path: str) -> dict[str, str]:
    """Read a file with a line `user=password` for each user. Empty lines and lines with # are
    ignored.

    Everything after the first `=` is the password, including spaces. Only the owner may have access
    to the file. If the owner is root and this process is not, the group may read the file too,
    because Kubernetes mounts a Secret in that way. Raises ConfigError.
    """
    try:
        with open(path, "rb") as file:
            if is_readable_by_others(os.fstat(file.fileno())):
                rule = (
                    "the file contains passwords but can be read by other users: run chmod 600 on "
                    "it"
                )
                raise ConfigError("sasl_users_file", path, rule)
            content = file.read(MAX_USERS_FILE_BYTES + 1)
        text = content.decode("utf-8-sig")
    except OSError as error:
        rule = f"cannot be read: {error.strerror or error}"
        raise ConfigError("sasl_users_file", path, rule) from error
    except UnicodeDecodeError:
        raise ConfigError("sasl_users_file", path, f"the file {NOT_UTF_8}") from None
    if len(content) > MAX_USERS_FILE_BYTES:
        raise ConfigError(
            "sasl_users_file", path, f"the file is larger than {MAX_USERS_FILE_BYTES} bytes"
        )
    users: dict[str, str] = {}
    for number, line in enumerate(text.replace("\r\n", "\n").replace("\r", "\n").split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        user, equals, password = line.partition("=")
        user = user.strip()
        problem = (
            "is not user=password"
            if not equals or not user
            else "has no password"
            if not password
            else "repeats a user"
            if user in users
            else None
        )
        if problem is not None:
            raise ConfigError("sasl_users_file", path, f"line {number} {problem}")
        users[user] = password
    if not users:
        raise ConfigError("sasl_users_file", path, "the file contains no users")
    return users
