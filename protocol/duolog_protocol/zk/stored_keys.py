"""Hides the SCRAM keys that brokers store in znodes, before a znode's data is shown to a user.

The command-line tool and the web console use it.
"""

import re
from typing import Final

_KEYS: Final = re.compile(rb"\b(salt|stored_key|server_key)(=|\\u003[dD])[^,\"]*")
USERS: Final = re.compile(r"/config/users(/|$)")
"""Finds the paths of the znodes that can have keys."""


def without_keys(path: str, data: bytes | None) -> bytes | None:
    """Return the data of a znode as it may be shown. `path` includes the chroot."""
    return _KEYS.sub(b"(hidden)", data) if data and USERS.search(path) else data
