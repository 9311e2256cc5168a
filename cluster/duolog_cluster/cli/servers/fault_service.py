"""Receives the commands that inject faults into a test cluster that was started with `--faults`.

The command `duolog fault` sends them over a Unix socket. A test can also send them over HTTP, which
is faster than starting a Python process. A POST request to `URL/SUBCOMMAND` has the same effect as
`duolog fault SUBCOMMAND`, and its body contains the command-line arguments. The URL has a random
path that other users and web pages cannot guess, so they cannot inject faults.
"""

import asyncio
import io
import secrets
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, redirect_stderr, redirect_stdout
from http import HTTPStatus

from duolog_protocol.errors import Error
from duolog_runtime.daemon.http_server import (
    HttpRequest,
    HttpResponse,
    HttpServer,
    Respond,
    Route,
    text_response,
)
from duolog_runtime.logs import RecordingLogger

from ...testing.cluster import Cluster
from ...testing.isolation.host import resolver, serve
from . import fault


@asynccontextmanager
async def serving_faults(cluster: Cluster, path: str) -> AsyncIterator[str]:
    """Listen on the socket `path` and on a free port of loopback. Yields the URL."""
    parser, secret = fault._parser(), secrets.token_urlsafe(16)
    tasks: set[asyncio.Task[None]] = set()

    async def answer(verb: str, body: bytes) -> HttpResponse:
        printed = io.StringIO()
        try:
            with redirect_stderr(printed), redirect_stdout(printed):
                given = vars(parser.parse_args([verb, *shlex.split(body.decode())]))
        except (SystemExit, ValueError) as error:
            return text_response(printed.getvalue().strip() or str(error), HTTPStatus.BAD_REQUEST)
        try:
            lines = await asyncio.to_thread(fault.order, path, given)
        except Error as error:
            return text_response(str(error), HTTPStatus.CONFLICT)
        return HttpResponse("".join(f"{each}\n" for each in lines).encode())

    def on_request(request: HttpRequest, respond: Respond) -> None:
        async def run() -> None:
            respond(await answer(verb, request.body))

        given, _, verb = request.path[1:].partition("/")
        if not secrets.compare_digest(given.encode(errors="replace"), secret.encode()):
            respond(text_response("use the URL in DUOLOG_FAULTS_URL", HTTPStatus.NOT_FOUND))
            return
        task = asyncio.create_task(run())
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    # The server names its routes to a stranger, so the secret is no route.
    http = HttpServer({"/*": Route(on_request, ("POST",))}, RecordingLogger())
    with closing(await serve(path, resolver(cluster))):
        port = await http.start("127.0.0.1", 0, "--faults")
        try:
            yield f"http://127.0.0.1:{port}/{secret}"
        finally:
            await http.close()
