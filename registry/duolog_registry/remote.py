"""Reads schemas from a registry over HTTP, for the command line."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from urllib.parse import quote

import aiohttp
from yarl import URL

from duolog_protocol.errors import ConfigError, Error

from .errors import RegistryError
from .schemas import Json
from .serde import Serde
from .worker import Worker


@asynccontextmanager
async def serde_of(url: str) -> AsyncIterator[Serde]:
    """Use the registry at a URL, which may contain `USER:PASSWORD@`."""
    try:
        base = URL(url if "://" in url else f"http://{url}")
        shown = str(base.with_user(None))
    except ValueError as error:
        raise ConfigError("--registry", url.rpartition("@")[2], "must be a URL") from error
    async with (
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(30)) as session,
        aclosing(Worker()) as worker,
    ):
        yield Serde(_Remote(session, str(base).rstrip("/"), shown), worker)


class _Remote:
    def __init__(self, session: aiohttp.ClientSession, url: str, shown: str) -> None:
        self._session, self._url, self._shown = session, url, shown

    async def with_id(self, schema_id: int | str) -> Json:
        kind = "ids" if isinstance(schema_id, int) else "guids"
        return await self._get(f"/schemas/{kind}/{schema_id}")

    async def version(self, subject: str, number: int) -> Json:
        which = "latest" if number == -1 else f"{number}?deleted=true"
        return await self._get(f"/subjects/{quote(subject, safe='')}/versions/{which}")

    async def _get(self, path: str) -> Json:
        try:
            async with self._session.get(self._url + path) as response:
                body = await response.json(content_type=None)
        except aiohttp.ClientConnectorCertificateError as error:
            raise Error(
                f"the certificate of {self._shown} is not trusted ({error.certificate_error}); "
                "SSL_CERT_FILE names a file with its authority"
            ) from error
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise Error(
                f"no schema registry answers at {self._shown} ({type(error).__name__}); "
                "`duolog registry` starts one"
            ) from error
        match body:
            case {"schema": str()}:
                return dict(body)
            case {"error_code": 401, "message": str(message)}:
                url = self._shown.replace("://", "://USER:PASSWORD@")
                raise RegistryError(401, f"{message}; set SCHEMA_REGISTRY_URL={url}")
            case {"error_code": int(code), "message": str(message)}:
                raise RegistryError(code, message)
        raise Error(f"{self._shown} is no schema registry: it answered {response.status}")
