"""Connections in Kafka's protocol. kafka-python encodes and decodes the body of every message.

If it lacks an API or its newest version, it gets Kafka's definition from `tests/data`.
"""

import asyncio
import struct
import warnings
from collections import deque
from collections.abc import Callable
from functools import cache
from typing import Any

from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.protocol.api_message import ApiMessage

from tests.unit.protocol.kafka.oracle import MESSAGES, api_versions

from .steps import topic_id

CLASSES = {
    name: getattr(module, name)
    for module in (admin, consumer, metadata, producer, sasl)
    for name in module.__all__
}
CLOSED = "connection closed"
PASSWORD = "secret"
KEYS = {each["name"]: key for key, each in MESSAGES.items()}


def _schema(field: dict) -> dict:
    found = field | {"nullableVersions": field.get("nullable", "none")}
    if "fields" in field:
        found["type"] = f"{field['type'].strip('{}')}{field['name']}Entry"
        found["fields"] = [_schema(each) for each in field["fields"]]
    return found


@cache
def _class_of(api: str, side: str) -> Any:
    key, name = KEYS[api], f"{api}{side.title()}"
    if name in CLASSES and CLASSES[name].max_version >= api_versions(key)[-1]:
        return CLASSES[name]
    schema = {
        "name": name,
        "type": side,
        "apiKey": -key,  # the real key would replace the class that kafka-python's clients use
        "validVersions": MESSAGES[key]["versions"],
        "flexibleVersions": MESSAGES[key]["flexible"],
        "fields": [_schema(each) for each in MESSAGES[key][side]],
    }
    # The name of the class only selects the file whose content the patch replaces.
    patch = {"json_patch": classmethod(lambda *_: schema)}
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of its loader
        return type("HeartbeatRequest", (ApiMessage,), patch)


def _filled(cls: Any, fields: dict, resolve: Callable[[Any], Any], version: int) -> Any:
    """A topic that has only its name gets its id in the versions without names."""
    values = {}
    if (
        "name" in fields
        and "topic_id" in cls.fields
        and not cls.fields["name"].for_version_q(version)
    ):
        fields = {"topic_id": topic_id(fields["name"])} | fields
    for name, value in fields.items():
        if type(value) is int:
            values[name] = value
        elif type(value) is dict:
            values[name] = _filled(cls.fields[name].data_class, value, resolve, version)
        elif type(value) is not list:
            values[name] = resolve(value)
        elif value and type(value[0]) is dict:
            entry = cls.fields[name].data_class
            values[name] = [_filled(entry, each, resolve, version) for each in value]
        else:
            values[name] = [resolve(each) for each in value]
    return cls(**values)


def request_of(
    api: str, version: int, fields: dict[str, Any], resolve: Callable[[Any], Any] = lambda x: x
) -> Any:
    """Create a request. The encoder omits the fields that the version does not have."""
    request = _filled(_class_of(api, "request"), fields, resolve, version)
    request.API_VERSION = version
    return request


class Link(asyncio.Protocol):
    """A connection. The result of a request is its response, or a text that says what happened."""

    def __init__(self) -> None:
        self.is_closed = False
        self._received = bytearray()
        self._waiting: deque[tuple[Any, int, asyncio.Future]] = deque()
        self._sent_count = 0

    @classmethod
    async def open(cls, port: int, user: str | None = None) -> Link:
        """Connect to a broker on this machine, and log in with SASL PLAIN if there is a user."""
        _, link = await asyncio.get_running_loop().create_connection(cls, "127.0.0.1", port)
        if user is not None:
            await link.ask("SaslHandshake", 1, mechanism="PLAIN")
            token = f"\0{user}\0{PASSWORD}".encode()
            response = await link.ask("SaslAuthenticate", 2, auth_bytes=token)
            assert not response.error_code, response
        return link

    def send(self, request: Any, client_id: str = "oracle") -> asyncio.Future:
        result = asyncio.get_running_loop().create_future()
        if self.is_closed:
            result.set_result(CLOSED)
            return result
        self._sent_count += 1
        key, tags, _, _ = _framing(type(request), request.version)
        header = struct.pack(">hhih", key, request.version, self._sent_count, len(client_id))
        frame = header + client_id.encode() + tags + request.encode()
        self._transport.write(len(frame).to_bytes(4, "big") + frame)
        if not request.expect_response():
            # The next response shows whether the broker has closed the connection.
            return self.send(request_of("Heartbeat", 0, {}))
        self._waiting.append((request, self._sent_count, result))
        return result

    async def ask(self, api: str, version: int, /, **fields: Any) -> Any:
        """Return the response to a request that is not compared. Raises ConnectionError."""
        response = await self.send(request_of(api, version, fields))
        if isinstance(response, str):
            raise ConnectionError(f"{api}: {response}")
        return response

    def close(self) -> None:
        self._transport.abort()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while len(received) >= (end := 4 + int.from_bytes(received[:4], "big")):
            request, correlation_id, result = self._waiting.popleft()
            if not result.done():
                result.set_result(_decoded(request, correlation_id, bytes(received[4:end])))
            del received[:end]

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_closed = True
        for *_, result in self._waiting:
            if not result.done():
                result.set_result(CLOSED)


def _decoded(request: Any, correlation_id: int, frame: bytes) -> Any:
    if int.from_bytes(frame[:4], "big") != correlation_id:
        return "response to another request"
    _, _, start, cls = _framing(type(request), request.version)
    try:
        # The subclass for ApiVersions wrongly expects version 0 after every error.
        return ApiMessage.decode.__func__(cls, frame[start:], version=request.version)
    except Exception as error:
        return f"invalid response: {error!r}"


@cache
def _framing(cls: Any, version: int) -> tuple[int, bytes, int, Any]:
    """Return API key, end of the request header, size of the response header and response class."""
    api, tags = cls.name.removesuffix("Request"), b"\0" * cls.flexible_version_q(version)
    return (
        KEYS[api],
        tags,
        4 if api == "ApiVersions" else 4 + len(tags),
        _class_of(api, "response"),
    )
