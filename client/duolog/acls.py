"""Functions and constants for ACLs, with kazoo's names.

The digest is that of ZooKeeper's `DigestAuthenticationProvider`: base64 of the SHA-1 of
`user:password`. The protocol prescribes it. SHA-1 without salt is weak: keep the digest as secret
as the password.
"""

import base64
import hashlib
from typing import Final

from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl, Perms

from .arguments import flag

CREATOR_ALL_ACL: Final = (Acl(Perms.ALL, "auth", ""),)
"""All permissions for each identity of the creator, none for other clients."""
READ_ACL_UNSAFE: Final = (Acl(Perms.READ, "world", "anyone"),)
"""Every client may read; no client may write."""

__all__ = [
    "CREATOR_ALL_ACL",
    "OPEN_ACL_UNSAFE",
    "READ_ACL_UNSAFE",
    "make_acl",
    "make_digest_acl",
    "make_digest_acl_credential",
]


def make_digest_acl_credential(username: str, password: str) -> str:
    """Return the id of a user in the scheme "digest": `user:base64(sha1("user:password"))`."""
    digest = hashlib.sha1(f"{username}:{password}".encode(), usedforsecurity=False).digest()
    return f"{username}:{base64.b64encode(digest).decode()}"


def make_acl(
    scheme: str,
    credential: str,
    read: bool = False,
    write: bool = False,
    create: bool = False,
    delete: bool = False,
    admin: bool = False,
    all: bool = False,
) -> Acl:
    """Return an ACL entry that grants the chosen permissions to one id of a scheme."""
    perms = Perms(0)
    for name, granted, perm in (
        ("read", read, Perms.READ),
        ("write", write, Perms.WRITE),
        ("create", create, Perms.CREATE),
        ("delete", delete, Perms.DELETE),
        ("admin", admin, Perms.ADMIN),
        ("all", all, Perms.ALL),
    ):
        if flag(name, granted):
            perms |= perm
    return Acl(int(perms), scheme, credential)


def make_digest_acl(
    username: str,
    password: str,
    read: bool = False,
    write: bool = False,
    create: bool = False,
    delete: bool = False,
    admin: bool = False,
    all: bool = False,
) -> Acl:
    """Return an ACL entry of the scheme "digest" for a user name and a plain-text password."""
    id_ = make_digest_acl_credential(username, password)
    return make_acl("digest", id_, read, write, create, delete, admin, all)
