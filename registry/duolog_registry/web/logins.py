"""Connects to the brokers with the credentials of each HTTP user, whose ACLs therefore apply.

The web server uses its own credentials only if it is anonymous: its users then do not log in.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

from duolog import RequestTimeoutError
from duolog.admin.batches import TIMEOUT_MS, Brokers

_CONNECT_SECONDS: Final = 3.0
_VERIFY_SECONDS: Final = 60.0
"""Interval after which the brokers must accept a password again."""
_MAX_IDLE_USERS: Final = 200


@dataclass(frozen=True)
class Credentials:
    """The name and password of a user. With OAUTHBEARER, the password is the token."""

    user: str = ""
    password: str = field(default="", repr=False)

    async def token(self) -> str:
        """Return the token; this makes the object a `sasl_oauth_token_provider`."""
        return self.password


@dataclass
class _Login:
    brokers: Brokers | None = None
    verified_at: float = 0
    use_count: int = 0
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Logins:
    """The connections of recent users. `client` has arguments of `Admin`."""

    def __init__(self, client: Mapping[str, Any], *, is_anonymous: bool = False) -> None:
        secrets = ("sasl_plain_username", "sasl_plain_password", "sasl_oauth_token_provider")
        self._client = {key: x for key, x in client.items() if is_anonymous or key not in secrets}
        has_sasl = str(client.get("security_protocol")).upper().startswith("SASL")
        self.is_required = has_sasl and not is_anonymous
        self._logins: dict[Credentials, _Login] = {}

    def arguments(self, credentials: Credentials) -> dict[str, Any]:
        """Return the arguments of a client that acts as a user."""
        found = {**self._client, "request_timeout_ms": TIMEOUT_MS}
        if self.is_required and found.get("sasl_mechanism") == "OAUTHBEARER":
            found["sasl_oauth_token_provider"] = credentials
        elif self.is_required:
            found["sasl_plain_username"] = credentials.user
            found["sasl_plain_password"] = credentials.password
        return found

    @asynccontextmanager
    async def use(
        self, credentials: Credentials, *, verify: bool = False
    ) -> AsyncIterator[Brokers]:
        """Yield the connections of a user. Raises AuthenticationFailedError and TransportError."""
        login = self._logins[credentials] = self._logins.pop(credentials, _Login())
        login.use_count += 1
        try:
            try:
                async with asyncio.timeout(TIMEOUT_MS / 1000), login.lock:
                    brokers = await self._verified(login, credentials, verify)
            except TimeoutError:
                raise RequestTimeoutError(f"no broker answered within {TIMEOUT_MS} ms") from None
            yield brokers
        finally:
            login.use_count -= 1
            if login.brokers is None and not login.use_count:
                self._logins.pop(credentials, None)
            if len(self._logins) > _MAX_IDLE_USERS:
                idle = [key for key, each in self._logins.items() if not each.use_count]
                await self._close(idle[:-_MAX_IDLE_USERS])

    async def _verified(self, login: _Login, credentials: Credentials, verify: bool) -> Brokers:
        now = asyncio.get_running_loop().time()
        is_due = self.is_required and now > login.verified_at + _VERIFY_SECONDS
        if login.brokers is None or is_due or verify:
            brokers = Brokers(**self.arguments(credentials))
            await brokers.start(_CONNECT_SECONDS)
            login.verified_at = now
            if login.brokers is None:
                login.brokers = brokers
            else:
                await brokers.stop()
        return login.brokers

    async def _close(self, users: list[Credentials]) -> None:
        for login in [self._logins.pop(each) for each in users]:
            if login.brokers is not None:
                await login.brokers.stop()

    async def aclose(self) -> None:
        """Close all connections."""
        await self._close(list(self._logins))
