"""Files that make a program trust a test cluster in addition to its usual authorities."""

import atexit
import hashlib
import os
import re
import shutil
import ssl
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Final

from duolog_runtime.disk.files import replace_durably

TRUST_VARIABLES: Final = ("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS")
_CERTIFICATE: Final = re.compile(
    r"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----[^-]+-----END [A-Z0-9 ]+-----"
)
_HASHED_NAME: Final = "[0-9a-f]" * 8 + ".[0-9]*"
"""OpenSSL trusts only those files of a directory that `openssl rehash` has named."""


def with_usual_authorities(ca_file: str, variables: Mapping[str, str]) -> str:
    """Return a file's certificates, and those that a program with these variables trusts.

    Some libraries, such as httpx, read nothing but SSL_CERT_FILE once it is set.
    """
    certificates: list[str] = []
    for path in (Path(ca_file), *_usual_files(variables)):
        with suppress(OSError):  # OpenSSL also skips what it cannot read
            certificates += _CERTIFICATE.findall(path.read_text("ascii", "ignore"))
    return "".join(f"{certificate}\n" for certificate in dict.fromkeys(certificates))


def _usual_files(variables: Mapping[str, str]) -> Iterator[Path]:
    defaults = ssl.get_default_verify_paths()
    yield Path(variables.get("SSL_CERT_FILE", defaults.openssl_cafile))
    for directory in variables.get("SSL_CERT_DIR", defaults.openssl_capath).split(os.pathsep):
        with suppress(OSError):
            yield from sorted(Path(directory).glob(_HASHED_NAME))
    if "NODE_EXTRA_CA_CERTS" in variables:
        yield Path(variables["NODE_EXTRA_CA_CERTS"])

    # Without these variables, httpx uses the authorities of certifi.
    if variables.keys().isdisjoint({"SSL_CERT_FILE", "SSL_CERT_DIR"}):
        with suppress(ImportError):
            yield Path(import_module("certifi").where())


def store_certificates(pem: str, directory: str | None) -> str:
    """Return the absolute path of a file with this content.

    Without a `directory`, the file stays until the process exits, because a program may have read
    its path in an earlier test.
    """
    folder = Path(directory or _lasting_directory(os.getpid())).absolute()
    path = folder / f"trusted-{hashlib.sha256(pem.encode()).hexdigest()[:16]}.pem"
    if not path.exists():
        folder.mkdir(0o700, parents=True, exist_ok=True)
        replace_durably(str(path), pem, 0o600)
    return str(path)


@cache
def _lasting_directory(pid: int) -> str:
    def remove() -> None:
        if os.getpid() == pid:  # a forked child inherits this handler
            shutil.rmtree(directory, ignore_errors=True)

    directory = tempfile.mkdtemp(prefix="duolog-trust-")
    atexit.register(remove)
    return directory
