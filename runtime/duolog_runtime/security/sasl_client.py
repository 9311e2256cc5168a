"""The client's side of the SASL mechanisms. The caller transports the tokens.

As in Kafka, names and passwords are UTF-8 without SASLprep, and SCRAM has no channel binding.

Source: RFC 4616 (PLAIN), RFC 5802 (SCRAM), RFC 7628 (OAUTHBEARER).
"""

import asyncio
import hashlib
import hmac
import inspect
import re
import secrets
from base64 import b64encode
from binascii import a2b_base64
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol

from duolog_protocol.errors import AuthenticationFailedError, ConnectionLostError

from .token_provider import TokenProvider

SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
MECHANISMS: Final = ("PLAIN", *SCRAM_HASHES, "OAUTHBEARER")
ITERATIONS: Final = range(4096, 16_385)
"""Kafka's limits. With fewer iterations, a false broker could guess the password faster."""
_CHALLENGE: Final = re.compile(
    rb"r=([^,]+),s=((?:[A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]{2}),i=(\d{1,10})(,.*)?"
)

Exchange = Callable[[bytes], Awaitable[bytes]]
"""Sends a token to the broker and returns the broker's token."""


class Mechanism(Protocol):
    """A SASL mechanism with the credentials of one client."""

    name: str

    async def run(self, exchange: Exchange) -> None:
        """Log in. Raises AuthenticationFailedError, TransportError."""


class Plain:
    """Sends the password itself."""

    name = "PLAIN"

    def __init__(self, user: str, password: str) -> None:
        self._token = f"\0{user}\0{password}".encode()

    async def run(self, exchange: Exchange) -> None:
        """See Mechanism."""
        await exchange(self._token)


class Scram:
    """Proves the password without sending it, and requires a proof from the broker."""

    def __init__(self, name: str, user: str, password: str) -> None:
        self.name = name
        self._user = user.replace("=", "=3D").replace(",", "=2C")
        self._password = password
        self._salted: dict[tuple[bytes, int], bytes] = {}
        """The last result of `salted_password`, by salt and iterations."""

    async def run(self, exchange: Exchange) -> None:
        """See Mechanism."""
        nonce, hash_name = secrets.token_hex(16), SCRAM_HASHES[self.name]
        first = f"n={self._user},r={nonce}".encode()
        challenge = await exchange(b"n,," + first)
        found = _CHALLENGE.fullmatch(challenge)
        if found is None or not found[1].startswith(nonce.encode()):
            raise AuthenticationFailedError("the broker's SCRAM challenge is invalid")
        salted = await self._salted_password(a2b_base64(found[2] + b"=="), int(found[3]))
        final = b"c=biws,r=" + found[1]
        transcript = b",".join((first, challenge, final))
        key = hmac.digest(salted, b"Client Key", hash_name)
        signature = hmac.digest(hashlib.new(hash_name, key).digest(), transcript, hash_name)
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        answer = await exchange(final + b",p=" + b64encode(proof))
        expected = hmac.digest(hmac.digest(salted, b"Server Key", hash_name), transcript, hash_name)
        if not hmac.compare_digest(answer.partition(b",")[0], b"v=" + b64encode(expected)):
            raise AuthenticationFailedError("the broker has not proved that it knows the password")

    async def _salted_password(self, salt: bytes, iterations: int) -> bytes:
        if iterations not in ITERATIONS:
            limits = f"{ITERATIONS[0]} to {ITERATIONS[-1]}"
            raise AuthenticationFailedError(
                f"the broker requests {iterations} SCRAM iterations instead of {limits}"
            )
        if (salt, iterations) not in self._salted:
            salted = await salted_password(self.name, self._password, salt, iterations)
            self._salted = {(salt, iterations): salted}
        return self._salted[salt, iterations]


class OAuthBearer:
    """Sends a token of an identity provider."""

    name = "OAUTHBEARER"

    def __init__(self, provider: TokenProvider) -> None:
        self._provider = provider

    async def run(self, exchange: Exchange) -> None:
        """See Mechanism."""
        try:
            token = self._provider.token()
            fields = {"auth": f"Bearer {await token if inspect.isawaitable(token) else token}"}
            fields |= getattr(self._provider, "extensions", dict)()
        except Exception as error:  # retriable, because the identity provider may return
            raise ConnectionLostError(f"the token provider has failed: {error!r}") from error
        text = "".join(f"{name}={value}\x01" for name, value in fields.items())
        if refusal := await exchange(f"n,,\x01{text}\x01".encode()):
            with suppress(ConnectionLostError):
                await exchange(b"\x01")  # the answer to this acknowledgement has the reason
            raise AuthenticationFailedError(refusal.decode(errors="replace"))


def password_mechanism(name: str, user: str, password: str) -> Mechanism:
    """Return PLAIN or one of the SCRAM mechanisms."""
    return Plain(user, password) if name == Plain.name else Scram(name, user, password)


async def salted_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """Compute SCRAM's salted password in a thread, because it takes milliseconds."""
    return await asyncio.to_thread(
        hashlib.pbkdf2_hmac, SCRAM_HASHES[mechanism], password.encode(), salt, iterations
    )
