"""Runs a suite that already uses AWS, with a region and a certificate authority of its own."""

import ssl
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

from duolog_cluster.security.certificates import Authority
from tests.harness.aws import MADE_UP_ACCOUNT
from tests.harness.downloads import prepared, run
from tests.harness.pytest_runs import run_pytest

from .clients import PROGRAMS

PACKAGES = ("moto==5.2.7", "httpx==0.29.0")


def _install(folder: Path) -> None:
    run([sys.executable, "-m", "venv", "installer"], folder)  # an environment of uv has no pip
    run(["installer/bin/pip", "install", "--no-compile", "-U", "-t", "lib", *PACKAGES], folder)


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_arguments: object) -> None:
        pass


@contextmanager
def _https_service(folder: Path) -> Iterator[dict[str, str]]:
    """Yield the variables with which a program finds and trusts a local server."""
    authority, trusted = Authority.create("company"), folder / "certs"
    trusted.mkdir()
    (trusted / "company.pem").write_text(authority.certificate)
    run(["openssl", "rehash", trusted], folder)

    (folder / "server.pem").write_text(authority.issue("service", ["127.0.0.1"]))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem")
    with HTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=trusted)) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            url = f"https://127.0.0.1:{server.server_port}/"
            yield {"SERVICE_URL": url, "SSL_CERT_DIR": str(trusted), "SSL_CERT_FILE": ""}
        finally:
            server.shutdown()


def check_moto() -> None:
    """Raises AssertionError with the output of pytest."""
    packages = prepared("moto", PACKAGES, _install) / "lib"
    variables = MADE_UP_ACCOUNT | {"AWS_DEFAULT_REGION": "eu-west-1", "NO_PROXY": "127.0.0.1"}
    variables["PYTHONPATH"] = str(packages)
    with tempfile.TemporaryDirectory() as folder, _https_service(Path(folder)) as service:
        for option in "duolog_isolated=false", "duolog_isolated=true":
            words = PROGRAMS / "iam/moto_suite.py", "--noconftest", "--tb=short", "-o", option
            printed = run_pytest(*words, **variables, **service)
            summary = printed.rpartition("= 5 passed")
            assert summary[1] and "error" not in summary[2], printed
            print(f"moto: 5 orders of the fixtures pass with {option}", flush=True)
