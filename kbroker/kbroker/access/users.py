"""Users and their credentials: stored SCRAM credentials, and passwords from the users file.

A stored credential replaces the password of its user, except for the user of the brokers.

Source: RFC 5802, section 3.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
MIN_ITERATIONS: Final = 4096
MAX_ITERATIONS: Final = 16_384


class Credential(NamedTuple):
    """The values with which a server verifies a password that it does not know."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int

    def __repr__(self) -> str:
        return "<Credential>"


def credential_of(mechanism: str, salted: bytes, salt: bytes, iterations: int) -> Credential:
    """Return the credential for a salted password."""
    import hashlib
    import hmac

    name = HASHES[mechanism]
    stored_key = hashlib.new(name, hmac.digest(salted, b"Client Key", name)).digest()
    return Credential(salt, stored_key, hmac.digest(salted, b"Server Key", name), iterations)


class Users:
    """All users that can log in with a password."""

    def __init__(self, broker_user: str = "") -> None:
        self.broker_user = broker_user
        self.passwords: Mapping[str, str] = {}
        self.stored: dict[str, Mapping[str, Credential]] = {}
        """By user and mechanism."""

    def set(self, user: str, credentials: Mapping[str, Credential]) -> None:
        """Replace the stored credentials of a user."""
        if credentials and user != self.broker_user:
            self.stored[user] = credentials
        else:
            self.stored.pop(user, None)

    def password_of(self, user: str) -> str | None:
        """Return the password in the users file, unless a stored credential replaces it."""
        return None if user in self.stored else self.passwords.get(user)
