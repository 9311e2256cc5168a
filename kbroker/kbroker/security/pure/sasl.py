"""The server's side of the SASL mechanisms, without I/O.

Each login is an exchange of SASL tokens, and is implemented as a Python generator. The generator
starts with the client's first token, and can yield two kinds of values:

- A challenge for the client. The caller resumes the generator with the client's next token.
- A slow function. The caller runs it in a thread, and resumes the generator with its result.

After a successful login, the generator returns a `LoggedIn` object. Otherwise it raises
`LoginError`.

Source: RFC 4616 (PLAIN), RFC 5802 and 7677 (SCRAM), RFC 7628 (OAUTHBEARER). As in Kafka, names and
passwords are UTF-8 without normalization.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Any, Final

from duolog_protocol.tuples import NamedTuple

from .users import HASHES, MIN_ITERATIONS, Credential, Users, credential_of

_PLAIN: Final = r"([^\0]*)\0([^\0]+)\0([^\0]+)"
_HEADER: Final = r"([ny],(?:a=([^,]*))?,)"
_SCRAM_FIRST: Final = _HEADER + r"(n=([^,]+),r=([^,]+)(,.*)?)"
_SCRAM_FINAL: Final = r"(c=([^,]+),r=([^,]+)(?:,.*)?),p=([A-Za-z0-9+/]{43}=|[A-Za-z0-9+/]{86}==)"
_BEARER: Final = _HEADER + r"\x01(?:[^\x01]+\x01)*?auth=(?i:bearer) +([\w.~+/=-]+)\x01.*"


class LoginError(Exception):
    """A login has failed. `str()` is the reason, for the log; no part contains a secret."""

    def __init__(self, reason: str, user: str = "", answer: str = "") -> None:
        super().__init__(reason)
        self.user = user
        self.answer = answer or f"Authentication failed: {reason}"
        """The text for the client."""


class LoggedIn(NamedTuple):
    """The result of a successful exchange."""

    user: str
    token: bytes = b""
    """The server's last token."""
    lifetime_ms: int = 0
    """Remaining validity of the credential; 0 means unlimited."""


Exchange = Generator[bytes | Callable[[], Any], Any, LoggedIn]


class Mechanisms:
    """Creates the exchanges of all connections."""

    def __init__(
        self,
        users: Callable[[], Users],
        random_bytes: Callable[[int], bytes],
        verify_token: Callable[[str], LoggedIn] | None = None,
        passwords: Mapping[str, Mapping[str, str]] | None = None,
        verify_iam: Callable[[bytes], LoggedIn] | None = None,
    ) -> None:
        """`random_bytes` must be unpredictable. The verifiers can be slow, and raise LoginError.

        `passwords` has the users of JAAS by mechanism. As in Kafka, those of PLAIN exclude the
        stored credentials.
        """
        self._passwords = passwords or {}
        self._users = users
        self._random_bytes = random_bytes
        self._verify_token = verify_token
        self._verify_iam = verify_iam
        self._salt_key = random_bytes(32)
        self._derived: dict[tuple[str, str], tuple[str, Credential]] = {}
        """Password and credential of users of the users file, by user and mechanism."""

    def has_user(self, user: str) -> bool:
        """Return whether a user has any password."""
        users = self._users()
        if user in users.stored or user in users.passwords:
            return True
        revoked = users.revoked.get(user, ())
        return any(user in known for name, known in self._passwords.items() if name not in revoked)

    def begin(self, mechanism: str, token: bytes) -> Exchange:
        """Return a new exchange."""
        if mechanism in HASHES:
            return self._scram(mechanism, token)
        if mechanism == "AWS_MSK_IAM":
            return self._iam(token)
        return self._plain(token) if mechanism == "PLAIN" else self._bearer(token)

    def _plain(self, token: bytes) -> Exchange:
        acting_as, user, password = _parse(_PLAIN, token, "PLAIN with user and password")
        answer = "Authentication failed: Invalid username or password"
        users = self._users()
        expected, credentials = users.password_of(user), users.stored.get(user, {})
        if "PLAIN" in self._passwords:
            expected, credentials = self._passwords["PLAIN"].get(user, expected), {}
        is_right = expected is not None and hmac.compare_digest(
            expected.encode(), password.encode()
        )
        for mechanism, stored in credentials.items():
            found = yield partial(derive, mechanism, password, stored.salt, stored.iterations)
            # All must match, so that a change of one credential ends the old password.
            is_right = hmac.compare_digest(found.stored_key, stored.stored_key)
            if not is_right:
                break
        if not is_right:
            is_known = expected is not None or user in users.stored
            raise LoginError("wrong password" if is_known else "unknown user", user, answer)
        _check_acting_as(acting_as, user)
        return LoggedIn(user)

    def _scram(self, mechanism: str, token: bytes) -> Exchange:
        header, acting_as, first, name, nonce, extensions = _parse(_SCRAM_FIRST, token, mechanism)
        user = _unescape(name)
        _check_acting_as(_unescape(acting_as), user)
        if ",tokenauth=true" in extensions:
            raise LoginError("delegation tokens are not supported")
        users = self._users()
        credential = users.stored.get(user, {}).get(mechanism)
        # An unknown user gets a constant salt too, and fails only at the end.
        salt = hmac.digest(self._salt_key, f"{mechanism} {user}".encode(), "sha256")
        iterations = MIN_ITERATIONS
        if credential is not None:
            salt, iterations = credential.salt, credential.iterations
        nonce += self._random_bytes(18).hex()
        challenge = f"r={nonce},s={b64encode(salt).decode()},i={iterations}"
        final, binding, echo, proof = _parse(_SCRAM_FINAL, (yield challenge.encode()), mechanism)
        # librdkafka before 2.6.1 repeats its own nonce before the combined one.
        if not echo.endswith(nonce) or binding != b64encode(header.encode()).decode():
            raise LoginError("the final SCRAM message belongs to a different exchange", user)

        credential = users.stored.get(user, {}).get(mechanism)  # it may have changed meanwhile
        password = users.password_of(user)
        if password is None and credential is None and mechanism not in users.revoked.get(user, ()):
            password = self._passwords.get(mechanism, {}).get(user) or None
        if password is not None:
            known, credential = self._derived.get((user, mechanism), (None, None))
            if credential is None or known != password or credential.salt != salt:
                credential = yield partial(derive, mechanism, password, salt, iterations)
                assert credential is not None
                self._derived[user, mechanism] = password, credential
        answer = (
            "Authentication failed during authentication due to invalid credentials with SASL "
            f"mechanism {mechanism}"
        )
        if credential is None:
            reason = "no credential for this mechanism" if user in users.stored else "unknown user"
            raise LoginError(reason, user, answer)
        signed, digest = f"{first},{challenge},{final}".encode(), HASHES[mechanism]
        signature = hmac.digest(credential.stored_key, signed, digest)
        client_key = bytes(a ^ b for a, b in zip(signature, b64decode(proof), strict=False))
        if not hmac.compare_digest(hashlib.new(digest, client_key).digest(), credential.stored_key):
            raise LoginError("wrong password", user, answer)
        return LoggedIn(user, b"v=" + b64encode(hmac.digest(credential.server_key, signed, digest)))

    def _iam(self, token: bytes) -> Exchange:
        assert self._verify_iam is not None
        found: LoggedIn = yield partial(self._verify_iam, token)
        return found

    def _bearer(self, token: bytes) -> Exchange:
        _, acting_as, bearer = _parse(_BEARER, token, "OAUTHBEARER")
        assert self._verify_token is not None
        found: LoggedIn = yield partial(self._verify_token, bearer)
        _check_acting_as(_unescape(acting_as), found.user)
        return found


def derive(mechanism: str, password: str, salt: bytes, iterations: int) -> Credential:
    """Return the credential for a password. Takes several milliseconds."""
    salted = hashlib.pbkdf2_hmac(HASHES[mechanism], password.encode(), salt, iterations)
    return credential_of(mechanism, salted, salt, iterations)


def _parse(pattern: str, token: bytes, expected: str) -> tuple[str, ...]:
    try:
        found = re.fullmatch(pattern, token.decode(), re.DOTALL | re.ASCII)
    except UnicodeDecodeError:
        found = None
    if found is None:
        raise LoginError(f"the message is not valid for {expected}")
    return found.groups("")


def _unescape(name: str) -> str:
    return name.replace("=2C", ",").replace("=3D", "=")


def _check_acting_as(acting_as: str, user: str) -> None:
    if acting_as not in ("", user):
        raise LoginError("the authorization id must be empty or the user name", user)
