"""Server side of SASL DIGEST-MD5: one exchange on one connection, without I/O.

The diagram shows the messages of an exchange, from top to bottom. The words in capitals are the
states of the server's side. kazoo and ZooKeeper's Java client send an empty first token.

    client                                    server
    any token (kazoo, Java: empty)  ------->  NEW -> CHALLENGED
                                    <-------  realm, nonce, charset, algorithm
    username, ..., response         ------->  CHALLENGED -> DONE
                                    <-------  rspauth

An invalid token ends the exchange in the state FAILED. FAILED is final, so the identity of a
connection never changes. An attacker cannot reuse a recorded response, because each exchange has
its own nonce.

This module owns the grammar of the tokens, the computation of the expected response, and its
comparison with the client's response. It stores no passwords, only the hash that the computation
starts with. Refusing an unknown user takes the same time as refusing a wrong password. The
mechanism is obsolete (RFC 6331) and MD5 is weak: use it inside TLS only.

Source: RFC 2831; Java's `DigestMD5Server`, ZooKeeper `SaslServerCallbackHandler`. Apache ZooKeeper
3.8.0 differs in these points:

- It accepts and ignores any authzid. Here authzid must equal the user (compare CVE-2017-12610).
- It accepts an *unknown* user with the password of the last known user on any connection.
- It accepts a directive without a value, an unclosed quote and a second `nc`. Here they fail.
- It hashes non-ASCII text in ISO 8859-1 where possible, as the RFC requires. Here UTF-8, which
  kazoo sends, is accepted as well.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Mapping
from enum import Enum
from random import Random
from typing import Final

REALM: Final = "zk-sasl-md5"
DIGEST_URI: Final = "zookeeper/zk-sasl-md5"
MAX_TOKEN_BYTES: Final = 4096
"""Maximum size of a token, as in Java."""
NONCE_BYTES: Final = 30
_DIRECTIVE: Final = re.compile(
    r'[ \t\r\n]*([A-Za-z0-9_-]+)[ \t\r\n]*=[ \t\r\n]*(?:"((?:[^"\\]|\\.)*)"|([^,"]*))[ \t\r\n]*',
    re.DOTALL,
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ONLY_ONCE: Final = {
    "username",
    "realm",
    "nonce",
    "cnonce",
    "nc",
    "qop",
    "digest-uri",
    "response",
    "charset",
    "authzid",
    "maxbuf",
    "cipher",
}


class SaslFailed(Exception):
    """The exchange failed. The message is for the log only; never send it to the client."""


class SaslUsers:
    """SASL users and the hashes of their passwords."""

    __slots__ = ("_nobody", "_secrets")

    def __init__(self, passwords: Mapping[str, str], rng: Random) -> None:
        """`rng` makes the hash against which responses of unknown users are checked."""
        self._secrets = {
            user: (_secret(user, password, "latin-1"), _secret(user, password, "utf-8"))
            for user, password in passwords.items()
        }
        self._nobody = (rng.randbytes(16), rng.randbytes(16))

    def __contains__(self, user: str) -> bool:
        return user in self._secrets

    def __len__(self) -> int:
        return len(self._secrets)

    def __repr__(self) -> str:
        return f"<SaslUsers {len(self)}>"

    def secrets_of(self, user: str) -> tuple[bytes, bytes]:
        """Return the two possible hashes of a user's password, random bytes for an unknown user."""
        return self._secrets.get(user, self._nobody)


class ExchangeState(Enum):
    """States of an exchange; the module docstring shows the transitions."""

    NEW = 1
    CHALLENGED = 2
    DONE = 3
    FAILED = 4


class DigestExchange:
    """One SASL exchange of one client."""

    __slots__ = ("_nonce", "_users", "state", "user")

    def __init__(self, users: SaslUsers, rng: Random) -> None:
        """`rng` must be unpredictable in production: it makes the nonce."""
        self._users = users
        self._nonce = base64.b64encode(rng.randbytes(NONCE_BYTES)).decode()
        self.state = ExchangeState.NEW
        self.user = ""
        """The authenticated user; valid in the state DONE only."""

    def step(self, token: bytes) -> bytes:
        """Return the reply to a token. Raises SaslFailed if it is invalid or the exchange is over.

        Any failure sets FAILED, even after DONE. The caller decides whether to disconnect.
        """
        state, self.state = self.state, ExchangeState.FAILED
        if len(token) > MAX_TOKEN_BYTES:
            raise SaslFailed(f"token of {len(token)} bytes exceeds the limit of {MAX_TOKEN_BYTES}")
        if state is ExchangeState.NEW:
            self.state = ExchangeState.CHALLENGED
            return (
                f'realm="{REALM}",nonce="{self._nonce}",charset=utf-8,algorithm=md5-sess'
            ).encode()
        if state is not ExchangeState.CHALLENGED:
            raise SaslFailed("the connection has already completed its SASL exchange")
        self.user, reply = self._verify(parse_directives(token))
        self.state = ExchangeState.DONE
        return reply

    def _verify(self, given: dict[str, str]) -> tuple[str, bytes]:
        """Check a response. Return the user and a reply that proves knowledge of the password."""
        user = given.get("username", "")
        authzid = given.get("authzid")
        uri = given.get("digest-uri", "")
        for holds, problem in (
            (user != "", "username is missing"),
            (given.get("realm") == REALM, "realm differs from the challenge"),
            (given.get("nonce") == self._nonce, "nonce differs from the challenge"),
            (given.get("nc", "00000001") == "00000001", "nc is not 1: the nonce was used before"),
            ("cnonce" in given, "cnonce is missing"),
            (given.get("qop", "auth") == "auth", "qop is not auth"),
            (uri.lower() == DIGEST_URI, "digest-uri names another service"),
            (given.get("charset", "utf-8") == "utf-8", "charset is not utf-8"),
            (authzid in (None, "", user), "authzid differs from username"),
        ):
            if not holds:
                raise SaslFailed(problem)
        response = given.get("response", "").encode()
        cnonce = given["cnonce"]
        matching = b""
        for secret in self._users.secrets_of(user):  # no early exit: constant time
            begin = _session_secret(secret, self._nonce, cnonce, authzid)
            expected = _respond(begin, self._nonce, cnonce, f"AUTHENTICATE:{uri}")
            if hmac.compare_digest(expected, response):
                matching = begin
        if not matching or user not in self._users:
            raise SaslFailed(f"user {user!r} is unknown or the password is wrong")
        return user, b"rspauth=" + _respond(matching, self._nonce, cnonce, f":{uri}")


def parse_directives(token: bytes) -> dict[str, str]:
    """Parse `name=value` and `name="value"` with commas in between. Raises SaslFailed.

    The returned names are in lower case.
    """
    try:
        text = token.decode()
    except UnicodeDecodeError as error:
        raise SaslFailed("the token is not UTF-8") from error
    found: dict[str, str] = {}
    position = 0
    while position < len(text):
        if text[position] == ",":  # RFC 2831 allows empty elements in the list
            position += 1
            continue
        directive = _DIRECTIVE.match(text, position)
        if directive is None or text[directive.end() : directive.end() + 1] not in ("", ","):
            raise SaslFailed(f"invalid directive at character {position} of the token")
        name, quoted, plain = directive.groups()
        name = name.lower()
        if name in found and name in _ONLY_ONCE:
            raise SaslFailed(f"duplicate directive {name}")
        found[name] = plain.strip() if quoted is None else _ESCAPE.sub(r"\1", quoted)
        position = directive.end()
    return found


def _secret(user: str, password: str, charset: str) -> bytes:
    """Return H(user:realm:password). A part that `charset` cannot encode is in UTF-8."""
    parts: list[bytes] = []
    for part in (user, REALM, password):
        try:
            parts.append(part.encode(charset))
        except UnicodeEncodeError:
            parts.append(part.encode())
    return _hash(b":".join(parts))


def _session_secret(secret: bytes, nonce: str, cnonce: str, authzid: str | None) -> bytes:
    """Return HEX(H(A1)) of RFC 2831, section 2.1.2.1."""
    tail = f":{nonce}:{cnonce}" if authzid is None else f":{nonce}:{cnonce}:{authzid}"
    return _hash(secret + tail.encode()).hex().encode()


def _respond(session_secret: bytes, nonce: str, cnonce: str, a2: str) -> bytes:
    """Return the response value of RFC 2831, section 2.1.2.1 or 2.1.3, depending on `a2`."""
    middle = f":{nonce}:00000001:{cnonce}:auth:".encode()
    return _hash(session_secret + middle + _hash(a2.encode()).hex().encode()).hex().encode()


def _hash(data: bytes) -> bytes:
    # `usedforsecurity=False` computes MD5 even where the library rejects it for security.
    return hashlib.md5(data, usedforsecurity=False).digest()
