"""Settings for both servers, so that all differences are differences of behaviour."""

import base64
import hashlib
from typing import Final

TICK_MS: Final = 100
"""Short ticks, so that sessions expire quickly; nothing else depends on them."""
MIN_TIMEOUT_MS: Final = 300
MAX_TIMEOUT_MS: Final = 600_000
LONG_TIMEOUT_MS: Final = 300_000
"""Timeout of sessions that must survive any pause of the machine."""
MAX_BUFFER: Final = 1_048_575
"""`jute.maxbuffer`."""
SUPER_CREDENTIAL: Final = "super:test"


def digest_id(credential: str) -> str:
    """Return the id of a digest ACL entry for `user:password`."""
    user = credential.partition(":")[0]
    return f"{user}:{base64.b64encode(hashlib.sha1(credential.encode()).digest()).decode()}"


SUPER_DIGEST: Final = digest_id(SUPER_CREDENTIAL)
