"""The HTTP server for operators: routes, invalid requests and limits."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from http import HTTPStatus

import pytest
import pytest_asyncio

from duolog_runtime.daemon import http_server
from duolog_runtime.daemon.http_server import (
    MAX_BODY_BYTES,
    MAX_HEAD_BYTES,
    MAX_QUERY_FIELDS,
    HttpRequest,
    HttpResponse,
    HttpServer,
    Respond,
    Route,
    text_response,
)
from duolog_runtime.logs import RecordingLogger
from tests.harness.waits import until

FIRST = "GET /ok?a=1 HTTP/1.1\r\nHost: localhost\r\n"


class Served:
    """A server with some routes, which stores its requests."""

    def __init__(self) -> None:
        self.asked: list[HttpRequest] = []
        self.waiting: list[Respond] = []
        self.log = RecordingLogger()
        routes = {
            "/ok": Route(self._ok),
            "/below/*": Route(self._ok),
            "/change": Route(self._ok, ("POST",)),
            "/late": Route(lambda _request, respond: self.waiting.append(respond)),
            "/broken": Route(self._broken),
        }
        self.server = HttpServer(routes, self.log)
        self.port = 0

    def _ok(self, request: HttpRequest, respond: Respond) -> None:
        self.asked.append(request)
        respond(text_response("ok"))

    def _broken(self, request: HttpRequest, respond: Respond) -> None:
        raise ValueError("a bug")

    async def send(self, data: bytes) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(data)
        try:
            return await reader.read()
        finally:
            writer.close()

    async def ask(
        self, line: str, *, host: str = "localhost", headers: str = "", body: bytes = b""
    ) -> str:
        head = f"{line} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n"
        return (await self.send(head.encode() + body)).decode()


@pytest_asyncio.fixture
async def served() -> AsyncIterator[Served]:
    each = Served()
    each.port = await each.server.start("127.0.0.1", 0, "port")
    yield each
    await each.server.close()
    await each.server.close()


async def test_a_route_responds_and_the_connection_is_closed(served: Served) -> None:
    answer = await served.ask("GET /ok?name=a%20b&flag=&name=c")
    head, _, body = answer.partition("\r\n\r\n")
    assert head.splitlines() == [
        "HTTP/1.1 200 OK",
        "Content-Type: text/plain; charset=utf-8",
        "Content-Length: 3",
        "Connection: close",
    ]
    assert body == "ok\n"
    (request,) = served.asked
    assert request.path == "/ok"
    assert request.query == {"name": "c", "flag": ""}


@pytest.mark.parametrize(
    ("host", "answered"),
    [
        ("127.0.0.1:80", True),
        ("[::1]:80", True),
        ("10.0.0.1", True),
        ("LOCALHOST:80", True),
        ("", True),
        ("rebound.example.org", False),
        ("127.0.0.1.example.org:80", False),
        ("[rebound.example.org]:80", False),
        ("localhost.example.org", False),
    ],
)
async def test_on_loopback_other_host_names_are_rejected(
    served: Served, host: str, answered: bool
) -> None:
    answer = await served.ask("GET /ok", host=host)
    assert ("200 OK" in answer) is answered
    assert ("421 Misdirected Request" in answer) is not answered
    assert len(served.asked) == answered


async def test_on_other_addresses_every_host_name_is_accepted() -> None:
    served = Served()
    served.port = await served.server.start("0.0.0.0", 0, "port")
    assert "200 OK" in await served.ask("GET /ok", host="monitored.example.org")
    await served.server.close()


async def test_a_route_can_include_the_paths_below_it(served: Served) -> None:
    assert "200 OK" in await served.ask("GET /below/a/b")
    assert [request.path for request in served.asked] == ["/below/a/b"]
    assert "404 Not Found" in await served.ask("GET /other")
    assert "404 Not Found" in await served.ask("GET ok")


async def test_a_route_accepts_only_its_methods(served: Served) -> None:
    head, _, body = (await served.ask("HEAD /ok")).partition("\r\n\r\n")
    assert "Content-Length: 3" in head and body == ""
    answer = await served.ask("POST /ok")
    assert "405 Method Not Allowed" in answer and "Allow: GET, HEAD\r\n" in answer
    answer = await served.ask("GET /change")
    assert "405" in answer and "Allow: POST\r\n" in answer
    assert "405" in await served.ask("BREW /change")


async def test_a_request_can_have_a_body(served: Served) -> None:
    headers = "Content-Length: 5\r\nX-Forwarded-For: 127.0.0.1\r\n"
    assert "200 OK" in await served.ask("POST /change", headers=headers, body=b"hello")
    (request,) = served.asked
    assert request.body == b"hello"
    assert request.headers["content-length"] == "5"


@pytest.mark.parametrize("over", [0, 1])
async def test_a_chunked_body_has_the_same_limit(served: Served, over: int) -> None:
    chunks = [b"x" * (MAX_BODY_BYTES - 1), b"y" * (1 + over), b""]
    body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
    answer = await served.ask("POST /change", headers="Transfer-Encoding: chunked\r\n", body=body)
    assert answer.startswith("HTTP/1.1 413" if over else "HTTP/1.1 200")
    assert [request.body for request in served.asked] == ([] if over else [b"".join(chunks)])


async def test_an_absolute_target_names_the_host_and_the_path(served: Served) -> None:
    assert "200 OK" in await served.ask("GET http://127.0.0.1:80/ok?a=1", host="proxy.example.org")
    assert "421" in await served.ask("GET http://rebound.example.org/ok")
    assert [(request.path, request.query) for request in served.asked] == [("/ok", {"a": "1"})]


async def test_a_client_that_closes_its_sending_side_gets_a_late_response(served: Served) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
    writer.write(b"GET /late HTTP/1.0\r\n\r\n")
    writer.write_eof()
    await until(lambda: bool(served.waiting))
    await served.ask("GET /ok")  # the server has then seen the end of the first request too
    served.waiting[0](HttpResponse(b"complete"))
    assert (await reader.read()).endswith(b"complete")
    writer.close()


async def test_a_handler_can_respond_later_but_only_once(served: Served) -> None:
    answer = asyncio.create_task(served.ask("GET /late"))
    await until(lambda: bool(served.waiting))
    (respond,) = served.waiting
    respond(text_response("first"))
    respond(text_response("second"))
    assert (await answer).endswith("first\n")
    respond(text_response("after the end"))


async def test_an_exception_of_a_handler_is_logged(served: Served) -> None:
    assert "500 Internal Server Error" in await served.ask("GET /broken")
    assert served.log.events == ["http_request_failed"]
    assert "200 OK" in await served.ask("GET /ok")


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"hello\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok SPDY/3\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"\x00\xff\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET  /ok HTTP/1.1\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok HTTP/1.0\r\nno colon\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok HTTP/1.0\r\n folded: x\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok HTTP/1.0\r\nContent-Length: -1\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok HTTP/1.0\r\nContent-Length: 1e3\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET /ok HTTP/1.0\r\nContent-Length: " + b"9" * 99, None),
        (b"GET /ok HTTP/1.0\r\nTransfer-Encoding: gzip\r\n\r\n", HTTPStatus.NOT_IMPLEMENTED),
        (b"GET /ok HTTP/1.1\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"GET http://[/ok HTTP/1.0\r\n\r\n", HTTPStatus.BAD_REQUEST),
        (b"\r\n\r\n", HTTPStatus.BAD_REQUEST),
    ],
)
async def test_an_invalid_request_gets_an_error_response(
    served: Served, request_bytes: bytes, status: HTTPStatus | None
) -> None:
    if status is None:
        request_bytes, status = request_bytes + b"\r\n\r\n", HTTPStatus.BAD_REQUEST
    answer = await served.send(request_bytes)
    assert answer.startswith(f"HTTP/1.1 {status.value} ".encode())
    assert not served.asked


@pytest.mark.parametrize("over", [0, 1])
async def test_the_size_of_the_headers_is_limited(served: Served, over: int) -> None:
    head = f"{FIRST}X: "
    head += "a" * (MAX_HEAD_BYTES - len(head) - len("\r\n\r\n") + over)
    answer = await served.send(f"{head}\r\n\r\n".encode())
    assert (b"200 OK" in answer) == (over == 0)
    assert (b"431" in answer) == (over == 1)
    answer = await served.send(b"GET /" + b"a" * (2 * MAX_HEAD_BYTES))
    assert answer.startswith(b"HTTP/1.1 431")


@pytest.mark.parametrize("over", [0, 1])
async def test_the_size_of_the_body_is_limited(served: Served, over: int) -> None:
    length = MAX_BODY_BYTES + over
    headers = f"Content-Length: {length}\r\n"
    # A longer body is rejected because of its Content-Length, before it is sent.
    body = b"" if over else b"x" * length
    answer = await served.ask("POST /change", headers=headers, body=body)
    assert ("200 OK" in answer) == (over == 0)
    assert ("413" in answer) == (over == 1)


@pytest.mark.parametrize("over", [0, 1])
async def test_the_number_of_query_fields_is_limited(served: Served, over: int) -> None:
    query = "&".join(f"f{number}=1" for number in range(MAX_QUERY_FIELDS + over))
    answer = await served.ask(f"GET /ok?{query}")
    assert ("200 OK" in answer) == (over == 0)
    assert ("400" in answer) == (over == 1)


async def test_the_number_of_connections_is_limited(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "MAX_CONNECTIONS", 2)
    _, first = await asyncio.open_connection("127.0.0.1", served.port)
    assert "200 OK" in await served.ask("GET /ok")
    _, second = await asyncio.open_connection("127.0.0.1", served.port)
    assert (await served.send(b"")).startswith(b"HTTP/1.1 503")
    first.close()
    second.close()


async def test_a_request_can_arrive_in_several_parts(served: Served) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
    for piece in (b"POST /cha", b"nge HTTP/1.0\r\nContent-", b"Length: 2\r\n\r", b"\n1", b"2"):
        writer.write(piece)
        await writer.drain()
        await asyncio.sleep(0)
    assert (await reader.read()).endswith(b"ok\n")
    assert served.asked[0].body == b"12"
    writer.close()


@pytest.mark.parametrize("said", [b"", b"GET /ok", b"POST /change HTTP/1.1\r\nContent-Length: 9"])
async def test_an_incomplete_request_is_aborted_after_the_time_limit(
    served: Served, monkeypatch: pytest.MonkeyPatch, said: bytes
) -> None:
    monkeypatch.setattr(http_server, "CONNECTION_SECONDS", 0.01)
    with contextlib.suppress(ConnectionResetError):  # possible result of an abort
        assert await served.send(said) == b""


async def test_a_response_may_take_longer_than_a_request(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "CONNECTION_SECONDS", 0.2)
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
    writer.write(b"GET /late HTTP/1.0\r\n\r\n")
    await until(lambda: bool(served.waiting))
    with contextlib.suppress(ConnectionResetError):
        await served.send(b"")  # ends at its time limit, which is later than that of the first
    served.waiting[0](HttpResponse(b"complete"))
    assert (await reader.read()).endswith(b"complete")
    writer.close()


async def test_a_client_that_does_not_read_is_disconnected(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "RESPONSE_SECONDS", 0.05)
    _reader, writer = await asyncio.open_connection("127.0.0.1", served.port, limit=1024)
    writer.write(b"GET /late HTTP/1.0\r\n\r\n")
    await until(lambda: bool(served.waiting))
    long = HttpResponse(bytes(64 * 1024 * 1024))
    served.waiting[0](long)
    await until(lambda: not served.server._connections)
    writer.transport.abort()


async def test_close_ends_open_connections(served: Served) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", served.port)
    await served.ask("GET /ok")  # the first connection has then been accepted as well
    await served.server.close()
    with contextlib.suppress(ConnectionResetError):
        assert await reader.read() == b""
    writer.close()
