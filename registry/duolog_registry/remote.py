"""An HTTP client of a schema registry, which the `duolog` command uses."""

import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final
from urllib.parse import quote, unquote

import aiohttp
from yarl import URL

from duolog_protocol.errors import Error
from duolog_runtime.settings.problems import UsageError

from .errors import RegistryError
from .schemas import Json
from .serde import Serde
from .worker import Worker

_URL: Final = re.compile(r"(?s)^(\w+://)?(?:(.*)@)?(.*)$")


@asynccontextmanager
async def serde_of(url: str) -> AsyncIterator[Serde]:
    """Encode and decode with the schemas of the registry at a URL."""
    async with remote_of(url) as remote, aclosing(Worker()) as worker:
        yield Serde(remote, worker)


@asynccontextmanager
async def remote_of(url: str) -> AsyncIterator[Remote]:
    """Use the registry at a URL, which may contain `USER:PASSWORD@`."""
    scheme, login, address = _URL.split(url)[1:4]
    try:
        base = URL(f"{scheme or 'http://'}{address}")
        shown = str(base)
        if login:  # a secret in Base64 has slashes, which few users quote
            user, _, password = map(unquote, login.partition(":"))
            base = base.with_user(user).with_password(password)
    except ValueError as error:
        raise UsageError(
            "--registry", address, f"--registry must be a URL, not {address!r}"
        ) from error
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(30)) as session:
        yield Remote(session, str(base).rstrip("/"), shown)


class Remote:
    """A registry. Each method raises Error."""

    def __init__(self, session: aiohttp.ClientSession, url: str, shown: str) -> None:
        self._session, self._url, self._shown = session, url, shown

    async def with_id(self, schema_id: int | str) -> Json:
        """Return the schema with an id or a GUID."""
        kind = "ids" if isinstance(schema_id, int) else "guids"
        return await self._get(f"/schemas/{kind}/{schema_id}")

    async def version(self, subject: str, number: int) -> Json:
        """Return a version of a subject; -1 is the latest."""
        which = "latest" if number == -1 else f"{number}?deleted=true"
        return await self._get(f"/subjects/{quote(subject, safe='')}/versions/{which}")

    async def _get(self, path: str) -> Json:
        found: Json = await self.call("GET", path, dict)
        if not isinstance(found.get("schema"), str):
            raise Error(f"{self._shown} is not a schema registry: its response contains no schema")
        return found

    async def call(self, method: str, path: str, kind: Any, sent: Json | None = None) -> Any:
        """Return the JSON of a response, which must have the type `kind`."""
        try:
            async with self._session.request(method, self._url + path, json=sent) as response:
                body = await response.json(content_type=None)
        except aiohttp.ClientConnectorCertificateError as error:
            raise Error(
                f"the certificate of {self._shown} is not trusted ({error.certificate_error}); "
                "set SSL_CERT_FILE to its CA certificate"
            ) from error
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise Error(
                f"no schema registry is responding at {self._shown} ({type(error).__name__}); "
                "start one with `duolog registry`"
            ) from error
        match body:
            case _ if response.ok and isinstance(body, kind):
                return body
            case {"error_code": 401, "message": str(message)}:
                url = self._shown.replace("://", "://USER:PASSWORD@")
                raise RegistryError(401, f"{message}; use the address {url}")
            case {"error_code": int(code), "message": str(message)}:
                raise RegistryError(code, message)
        raise Error(
            f"{self._shown} is not a schema registry: it returned HTTP status {response.status}"
        )
