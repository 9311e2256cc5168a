"""Closes the connections of users that were deleted.

The check is periodic, because users also disappear from the users file, which nothing watches.
Two checks in a row must miss a user, so that deleting it and creating it again closes nothing.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from duolog_protocol.errors import RemoteProtocolError
from duolog_runtime.net.connection import ServerLink

CHECK_SECONDS: Final = 3.0
Account = tuple[str, str]
"""The name of a listener, and a user."""


class PasswordLogins:
    """The connections that have logged in with a password."""

    def __init__(self, loop: asyncio.AbstractEventLoop, exists: Callable[[Account], bool]) -> None:
        self._loop = loop
        self._exists = exists
        self._accounts: dict[ServerLink, Account] = {}
        self._missing: set[Account] = set()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, link: ServerLink, account: Account) -> None:
        """Close this connection if its user is deleted."""
        if link.closed:
            return
        self._accounts[link] = account
        self._missing.discard(account)
        if self._timer is None:
            self._timer = self._loop.call_later(CHECK_SECONDS, self._check)

    def remove(self, link: ServerLink) -> None:
        """Forget a connection that has ended. Idempotent."""
        self._accounts.pop(link, None)
        if not self._accounts and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        self._timer = self._loop.call_later(CHECK_SECONDS, self._check)
        missing = {account for account in set(self._accounts.values()) if not self._exists(account)}
        deleted = missing & self._missing
        self._missing = missing

        for link, account in list(self._accounts.items()) if deleted else ():
            if account in deleted:
                link.abort(RemoteProtocolError(f"the user {account[1]!r} was deleted"))
