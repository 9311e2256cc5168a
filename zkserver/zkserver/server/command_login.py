"""Authenticates the caller of an AdminServer command, and checks its permissions on the znode `/`.

The header is ZooKeeper's: `Authorization: digest USER:PASSWORD`, or `Authorization: ip`.
Source: ZooKeeper 3.9 `Commands.runCommand`; CVE-2025-58457 (each permission is checked separately).
"""

from http import HTTPStatus

from duolog_protocol.types import Acl, Perms
from duolog_runtime.daemon.http_server import HttpRequest

from ..access.auth import AuthFailed, AuthProviders, acl_allows
from .commands import CommandRefused

_ADVICE = "send the header `Authorization: digest USER:PASSWORD`"


def check_rights_on_root(request: HttpRequest, auth: AuthProviders, acl: tuple[Acl, ...]) -> None:
    """Raise CommandRefused unless the client has all permissions of this ACL.

    A POST needs no login while the root is open to everybody. A GET always needs one, because
    crawlers and previews follow links.
    """
    header = request.headers.get("authorization")
    identities = auth.at_connect(request.address, None)
    if header is None:
        identities = tuple([each for each in identities if each[0] != "ip"])
    else:
        scheme, _, credential = header.partition(" ")
        try:
            identities = auth.authenticate(scheme, credential.encode("latin-1"), identities)
        except AuthFailed as error:
            raise CommandRefused(HTTPStatus.UNAUTHORIZED, f"{error}: {_ADVICE}") from None
    is_allowed = auth.accepts(identities) and all(acl_allows(acl, x, identities) for x in Perms)
    if header is None and not (is_allowed and request.method == "POST"):
        raise CommandRefused(
            HTTPStatus.UNAUTHORIZED, f"this command requires authentication: {_ADVICE}"
        )
    if not is_allowed:
        raise CommandRefused(HTTPStatus.FORBIDDEN, "this command needs all permissions on /")
