"""Logs a connection in with SASL DIGEST-MD5, as ZooKeeper's Java client does.

Source: RFC 2831.
"""

import hashlib
import hmac
import logging
import os
import re
from typing import Final

from duolog_protocol.errors import AuthFailedError, ZkError, zk_error
from duolog_protocol.zk.zk_messages import SASL, SaslToken
from duolog_runtime.net.connection import ClientLink

_REALM: Final = "zk-sasl-md5"
_URI: Final = f"zookeeper/{_REALM}"


async def log_in(link: ClientLink, user: str, password: str, *, is_required: bool) -> None:
    """Prove the password. Raises AuthFailedError, TransportError."""

    async def exchange(token: bytes) -> bytes:
        return bytes((await link.call(SASL, SaslToken(token), zk_error, 0)).message.token or b"")

    offered = link.endpoint.versions
    challenge = await exchange(b"") if offered is None or SASL.key in offered else b""
    if not (found := re.search(rb'nonce="([\w+/=]+)"', challenge)):
        if is_required:
            raise AuthFailedError(
                f"{link.peer} has no SASL, so {user} cannot log in: give the server SASL users, or "
                "connect without this login"
            )
        text = "%s has no SASL, so the session is not logged in as %s"
        logging.getLogger("duolog").warning(text, link.peer, user)
        return
    nonce, cnonce = found[1].decode(), os.urandom(16).hex()
    secret = hashlib.md5(f"{user}:{_REALM}:{password}".encode(), usedforsecurity=False).digest()
    session = _hex(secret + f":{nonce}:{cnonce}".encode())

    def proof(method: str) -> str:
        target = _hex(f"{method}:{_URI}".encode())
        return _hex(f"{session}:{nonce}:00000001:{cnonce}:auth:{target}".encode())

    name = re.sub(r'(["\\])', r"\\\1", user)
    response = (
        f'charset=utf-8,username="{name}",realm="{_REALM}",nonce="{nonce}",nc=00000001,'
        f'cnonce="{cnonce}",digest-uri="{_URI}",response={proof("AUTHENTICATE")},qop=auth'
    )
    refusal = AuthFailedError(f"the login of {user} at {link.peer} has failed: check the password")
    try:
        answer = await exchange(response.encode())
    except ZkError as error:
        raise refusal from error
    if not hmac.compare_digest(answer, f"rspauth={proof('')}".encode()):
        raise refusal


def _hex(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()
