"""A small HTTP client for the registry and the console."""

import base64
import json
import subprocess
import sys
from contextlib import AsyncExitStack, closing, contextmanager
from functools import partialmethod
from http.client import HTTPConnection
from importlib import import_module

from duolog_cluster.cli.servers import console
from duolog_cluster.testing.servers.server_thread import ServerThread
from duolog_registry.schemas import Schema


class Http:
    """Each call returns the JSON of the response, also that of an error."""

    def __init__(self, url, login=None, **headers):
        self.address, self.headers = url.removeprefix("http://"), headers
        if login:
            headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"

    def call(self, method, path, body=None):
        data = body if isinstance(body, bytes | None) else json.dumps(body)
        with closing(HTTPConnection(self.address, timeout=60)) as connection:
            connection.request(method, path, data, self.headers)
            self.response = response = connection.getresponse()
            return json.loads(response.read())

    def change(self, route, values):
        """Make a change in the console, with the fingerprint of its plan but no typed word."""
        plan = self.post(f"/api/plan/{route}", values)
        return self.apply(route, values, plan) if self.response.status == 200 else plan

    def apply(self, route, values, plan):
        """Send what a dialog sends after it has shown a plan."""
        exact = plan["details"].get("exact", {})
        return self.post(f"/api/{route}", values | exact | {"fingerprint": plan["fingerprint"]})

    def download(self, ticket):
        """Return the file of an export."""
        with closing(HTTPConnection(self.address, timeout=60)) as connection:
            connection.request("GET", f"/api/export/{ticket}")
            return connection.getresponse().read()

    get = partialmethod(call, "GET")
    put = partialmethod(call, "PUT")
    post = partialmethod(call, "POST")
    delete = partialmethod(call, "DELETE")

    def register(self, subject, schema, kind="AVRO", **more):
        text = schema if isinstance(schema, str) else json.dumps(schema)
        body = {"schema": text, "schemaType": kind, **more}
        return self.post(f"/subjects/{subject}/versions", body)


def record(name="Order", /, **fields):
    """Return an Avro schema. A field is a type, or a tuple of a type and its default."""
    parts = {key: each if isinstance(each, tuple) else (each,) for key, each in fields.items()}
    listed = [
        dict(zip(("name", "type", "default"), (n, *p), strict=False)) for n, p in parts.items()
    ]
    return {"type": "record", "name": name, "fields": listed}


def parsed(kind, schema, **imports):
    """Parse a schema in this process. `imports` has the texts of its references."""
    text = schema if isinstance(schema, str) else json.dumps(schema)
    module = import_module(f"duolog_registry.formats.{kind}_schema")
    return getattr(module, f"{kind.title()}Schema")(
        Schema(kind.upper(), text, tuple(imports.items()))
    )


@contextmanager
def console_of(cluster, *flags, controls=None):
    """Run a console for a `BlockingCluster`, and yield its URL."""
    words = ["-b", cluster.bootstrap_servers, "--port=0"]
    words += ["-z", cluster.zookeeper] if cluster.zookeeper else []
    words += [*flags, "--command-config", cluster.environment.get("DUOLOG_COMMAND_CONFIG", "")]
    server, stack = console.server_of(console.options_of(words), controls), AsyncExitStack()
    with closing(ServerThread("console")) as thread:
        try:
            yield thread.call(stack.enter_async_context(server))
        finally:
            thread.call(stack.aclose())


@contextmanager
def up_with_console(*flags):
    """Run `duolog up --console`, and yield the object that it prints."""
    command = [sys.executable, "-m", "duolog_cluster", "up", "--console", "--port=0", "--json"]
    with subprocess.Popen([*command, *flags], stdout=subprocess.PIPE) as up:
        try:
            yield json.loads(up.stdout.readline())
        finally:
            up.terminate()


def scanned(http, name, origin, **query):
    """Return the rows of all pages of a list of records in the console."""
    query |= {"name": name, "from": origin}
    found, rows = http.post("/api/topic/ranges", query), []
    while found["unread"]:
        found = http.post("/api/topic/scan", {**query, "unread": found["unread"]})
        assert len(found["rows"]) <= 50
        rows += found["rows"]
    return rows
