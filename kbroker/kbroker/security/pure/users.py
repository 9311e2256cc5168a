"""Users who log in with a password: SCRAM credentials from ZooKeeper, and the broker's users file.

If a user is in both places, the credential in ZooKeeper replaces the password in the file. The
exception is the user with which brokers log in to each other: its password in the file stays valid.

The broker's Kafka settings can also define SCRAM users. These users can be changed and deleted like
those in ZooKeeper. A deletion is stored, so the user does not return at the next start.

Source: RFC 5802, section 3.
"""

from collections.abc import Collection, Mapping
from typing import Final

from duolog_protocol.tuples import NamedTuple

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

    def __init__(self, broker_user: str = "", initial: Collection[tuple[str, str]] = ()) -> None:
        self.initial = frozenset(initial)
        """Users and SCRAM mechanisms for which Kafka's settings have a password."""
        self.revoked: dict[str, Collection[str]] = {}
        """By user, the mechanisms whose password in Kafka's settings is no longer valid."""
        self.broker_user = broker_user
        self.passwords: Mapping[str, str] = {}
        self.stored: dict[str, Mapping[str, Credential]] = {}
        """By user and mechanism."""

    def set(
        self, user: str, credentials: Mapping[str, Credential], revoked: Collection[str] = ()
    ) -> None:
        """Replace the stored credentials and revocations of a user."""
        self.revoked.pop(user, None)
        if revoked:
            self.revoked[user] = revoked
        if credentials and user != self.broker_user:
            self.stored[user] = credentials
        else:
            self.stored.pop(user, None)

    def iterations_of(self, user: str) -> dict[str, int]:
        """Return the iterations of a user's stored and initial credentials, by mechanism."""
        valid = [each for each in HASHES if each not in self.revoked.get(user, ())]
        initial = {each: MIN_ITERATIONS for each in valid if (user, each) in self.initial}
        return initial | {key: each.iterations for key, each in self.stored.get(user, {}).items()}

    def password_of(self, user: str) -> str | None:
        """Return the password in the users file, unless a stored credential replaces it."""
        return None if user in self.stored else self.passwords.get(user)
