"""The administrative interfaces of zkserver: four-letter words on the client port, and HTTP.

This module checks what is allowed and routes requests. The answers are built by the modules
`four_letter_words`, `commands` and `metrics`.

Only the HTTP command `snapshot` authenticates its client. The other commands are protected in these
ways:

- HTTP listens on a loopback address, unless --insecure is given.
- Headers that a proxy may add are ignored (CVE-2024-51504).
- Requests from web pages may not use commands that change something.
- The setting `max_listed` limits the size and cost of each answer (CVE-2017-5637).
"""

import json
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.daemon.http_server import (
    HttpRequest,
    HttpResponse,
    HttpServer,
    Respond,
    Route,
    method_refused,
)
from duolog_runtime.daemon.metrics_http import health_route, metrics_route
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, DiskQueueFullError
from duolog_runtime.logs import Logger

from ..access.auth import AuthProviders
from ..metrics import collect
from ..storage.recovery import DataDirectory
from .client_connections import Reply
from .command_login import check_rights_on_root
from .commands import BY_NAME, COMMANDS, Command, CommandRefused, check_no_stream
from .four_letter_words import NOT_ALLOWED, NOT_SERVING, WORDS, Word
from .view import DirectorySizes, ServerView

_PREFIX: Final = "/commands"
_JSON: Final = "application/json"


class Admin:
    """Answers administration requests for one server."""

    def __init__(
        self,
        view: ServerView,
        data: DataDirectory,
        disk: DiskExecutor,
        log: Logger,
        ready: Callable[[], bool],
        auth: AuthProviders,
    ) -> None:
        """`ready` returns whether clients are served at the moment."""
        self.view: Final = view
        self._auth = auth
        self._data = data
        self._disk = disk
        self._log = log
        allowed = view.config.four_letter_words
        self._allowed = frozenset(WORDS if "*" in allowed else allowed)
        self._refused_words: set[str] = set()
        self._waiting: list[Callable[[], None]] = []
        """Answers that wait for the sizes of the files. One job of the disk thread serves all of
        them."""
        routes = {
            "/health": health_route(),
            "/ready": health_route(ready),
            "/metrics": metrics_route(lambda: collect(view)),
        }
        commands = {
            _PREFIX: Route(_list_commands),
            f"{_PREFIX}/*": Route(self._on_command, ("GET", "POST")),
        }
        config = view.config
        has_one_host = config.admin_host == config.http_host
        self._has_one_port = has_one_host and config.admin_port == config.http_port > 0
        if config.http_commands or self._has_one_port:
            routes |= commands
        self._http = HttpServer(routes, log)
        self._commands_http = HttpServer(commands, log)

    async def start(self) -> None:
        """Open the HTTP ports that are enabled. Raises ConfigError."""
        self._http.is_starting = self._commands_http.is_starting = True
        config = self.view.config
        if config.http_port >= 0:
            host, port = config.http_host, config.http_port
            self.view.http_port = await self._http.start(host, port, "http_port")
            self._log.info("http_served", host=host, port=self.view.http_port)
        if config.admin_port < 0 or self._has_one_port:
            return
        try:
            host = config.admin_host
            port = await self._commands_http.start(host, config.admin_port, "admin_port")
            self._log.info("commands_served", host=host, port=port)
        except ConfigError as error:
            if not config.is_admin_port_optional:
                raise
            self._log.warning("commands_not_served", reason=str(error))

    def start_serving(self) -> None:
        """Begin to answer over HTTP. Scripts take that as a sign that the client port is open."""
        self._http.is_starting = self._commands_http.is_starting = False

    async def close(self) -> None:
        """Stop the HTTP server. Idempotent."""
        await self._http.close()
        await self._commands_http.close()

    # Four-letter words

    def argument_bytes(self, word: str) -> int:
        """Return the number of bytes that follow the word as its argument."""
        return WORDS[word].argument_bytes if word in self._allowed else 0

    def answer_word(self, word: str, argument: bytes, reply: Reply) -> None:
        """Answer a word. Calls `reply(None)` if the word is unknown."""
        known = WORDS.get(word)
        if known is None:
            reply(None)
        elif word not in self._allowed:
            # Tools compare the answer with ZooKeeper's, so only the log can say what to do.
            if word not in self._refused_words:
                self._refused_words.add(word)
                hint = f"to allow it without a login, add {word} to four_letter_words and restart"
                self._log.info("word_refused", word=word, hint=hint)
            reply(NOT_ALLOWED.format(word=word))
        elif known.measured:
            self._measure(lambda: reply(self._text(known, word, argument)))
        else:
            reply(self._text(known, word, argument))

    def _text(self, known: Word, word: str, argument: bytes) -> str | None:
        """Return the answer to a word, or None if it fails."""
        if not self.view.mode and not known.always:
            return NOT_SERVING
        try:
            return known.text(self.view, argument)
        except Exception as error:  # later requests must still be answered
            self._log.error("word_failed", word=word, exc_info=error)
            return None

    # HTTP

    def _on_command(self, request: HttpRequest, respond: Respond) -> None:
        name = request.path.removeprefix(f"{_PREFIX}/")
        command = BY_NAME.get(name)
        method = "GET" if request.method == "HEAD" else request.method
        if command is None:
            values = {"command": name, "error": f"Unknown command: {name}"}
            respond(_json(values, HTTPStatus.NOT_FOUND))
        elif method not in command.methods or (command.needs_root and request.method == "HEAD"):
            respond(method_refused(command.methods))
        elif "POST" in command.methods and _is_from_a_web_page(request):
            values = {"command": command.names[0], "error": "web pages may not use this command"}
            respond(_json(values, HTTPStatus.FORBIDDEN))
        elif not self.view.mode and not command.always:
            # Status 200, as in ZooKeeper: probes read the field `error`.
            respond(_json({"command": name, "error": NOT_SERVING.strip()}))
        elif command.measured:
            self._measure(lambda: respond(self._carry_out(command, request)))
        else:
            respond(self._carry_out(command, request))

    def _carry_out(self, command: Command, request: HttpRequest) -> HttpResponse:
        name = command.names[0]
        try:
            if command.needs_root:
                check_rights_on_root(request, self._auth, self.view.root_acl)
                check_no_stream(request)
            values = command.answer(self.view, request.query)
        except CommandRefused as refusal:
            return _json({"error": str(refusal), "command": name}, refusal.status)
        except Exception as error:  # later requests must still be answered
            self._log.error("command_failed", command=name, exc_info=error)
            values = {"error": "internal error: see the server log", "command": name}
            return _json(values, HTTPStatus.INTERNAL_SERVER_ERROR)
        if "POST" in command.methods:
            self._log.info("admin_command", command=name)
        return _json({**values, "command": name, "error": None})

    # The disk

    def _measure(self, then: Callable[[], None]) -> None:
        """Update the sizes of the files in the disk thread, then answer."""
        self._waiting.append(then)
        if len(self._waiting) > 1:
            return
        try:
            self._disk.submit(self._data.sizes, self._measured)
        except DiskClosedError, DiskQueueFullError:  # use the previous sizes
            self._measured(None, None)

    def _measured(self, sizes: tuple[int, int] | None, error: BaseException | None) -> None:
        if sizes is not None:
            self.view.sizes = DirectorySizes(*sizes)
        elif error is not None:
            self._log.warning("sizes_unknown", reason=str(error))
        waiting, self._waiting = self._waiting, []
        for answer in waiting:
            answer()


def _list_commands(_request: HttpRequest, respond: Respond) -> None:
    """Send a page with a link to each command, as in ZooKeeper."""
    names = [command.names[0] for command in COMMANDS]
    lines = [f'<a href="{_PREFIX}/{name}">{name}</a>\n<br/>\n' for name in names]
    respond(HttpResponse("".join(lines).encode(), kind="text/html; charset=utf-8"))


def _is_from_a_web_page(request: HttpRequest) -> bool:
    """Return whether the browser reports a request from another site. Such a page must not use
    these commands."""
    site = request.headers.get("sec-fetch-site", "none")
    return "origin" in request.headers or site not in {"none", "same-origin"}


def _json(values: dict[str, Any], status: HTTPStatus = HTTPStatus.OK) -> HttpResponse:
    return HttpResponse(json.dumps(values, indent=2).encode() + b"\n", status, _JSON)
