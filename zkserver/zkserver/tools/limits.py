"""The maximum sizes of znodes that `zkserver import` accepts.

These are the limits of zkserver's file formats and wire protocol, so no setting can raise them.
"""

from typing import Final

from duolog_protocol.types import Acl
from duolog_protocol.zk.paths import path_problem
from duolog_protocol.zk.zk_messages import MAX_DATA_BYTES

from ..requests.config import MAX_PATH_BYTES

MAX_ACL_ENTRIES: Final = 255
MAX_SCHEME_BYTES: Final = 255
MAX_IDENTITY_BYTES: Final = 65535
_SHOWN: Final = 80


def node_problem(path: str, data: bytes | None) -> str | None:
    """Return why a znode cannot be stored, None if it can."""
    problem = path_problem(path)
    if problem is not None:
        return f"{path!r}: {problem}"
    if len(path.encode()) > MAX_PATH_BYTES:
        return f"{path[:_SHOWN]!r}...: the path exceeds the limit of {MAX_PATH_BYTES} bytes"
    if data is not None and len(data) > MAX_DATA_BYTES:
        return f"{path!r}: {len(data)} bytes of data exceed the limit of {MAX_DATA_BYTES}"
    return None


def acl_problem(acl: tuple[Acl, ...]) -> str | None:
    """Return why an ACL list cannot be stored, None if it can."""
    if len(acl) > MAX_ACL_ENTRIES:
        return f"an ACL list of {len(acl)} entries exceeds the limit of {MAX_ACL_ENTRIES}"
    for perms, scheme, identity in acl:
        if not 0 <= perms <= 31:
            return f"permissions {perms} are not in [0, 31]"
        try:
            sizes = len(scheme.encode()), len(identity.encode())
        except UnicodeEncodeError as error:
            return f"an ACL entry cannot be encoded in UTF-8: {error}"
        if sizes[0] > MAX_SCHEME_BYTES or sizes[1] > MAX_IDENTITY_BYTES:
            return (
                f"an ACL entry with the scheme {scheme[:_SHOWN]!r} is too long: the limits are "
                f"{MAX_SCHEME_BYTES} bytes for the scheme and {MAX_IDENTITY_BYTES} for the id"
            )
    return None
