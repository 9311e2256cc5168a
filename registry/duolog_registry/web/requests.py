"""Reads the parameters and bodies of requests. A wrong one raises an HTTP error that names it."""

import re
from collections.abc import Awaitable, Callable
from typing import Final

import msgpack
from aiohttp import web

from duolog.admin.batches import Brokers

from ..formats.json_text import load
from ..schemas import Json

BROKERS: Final = web.RequestKey("brokers", Brokers)
"""The connections of the user who has sent a request."""

Next = Callable[[web.Request], Awaitable[web.StreamResponse]]


async def body_of(request: web.Request) -> Json:
    """Return the JSON object of a request."""
    data = await request.read()
    try:
        body = load(data.decode("utf-8-sig"))
        msgpack.packb(body)  # refuses lone surrogates and integers above 64 bits
    except UnicodeDecodeError:
        raise web.HTTPBadRequest(text="The body is not UTF-8: send it in that encoding") from None
    except (ValueError, OverflowError) as error:
        raise web.HTTPBadRequest(text=f"The body is not valid JSON: {error}") from error
    if not isinstance(body, dict):
        raise web.HTTPBadRequest(text="The body must be a JSON object")
    return body


def flag(request: web.Request, name: str) -> bool:
    """Return whether a parameter is `true`."""
    return request.query.get(name, "").lower() == "true"


def number(request: web.Request, name: str, default: int) -> int:
    """Return a parameter that is an integer."""
    text = request.query.get(name) or str(default)
    if not re.fullmatch("-?[0-9]{1,18}", text):
        raise web.HTTPBadRequest(text=f"{name} must be an integer, not {text[:40]!r}")
    return int(text)
