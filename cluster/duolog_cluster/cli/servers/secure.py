"""`duolog secure DIR`: create or renew the files that secure a cluster."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from shlex import quote

from ...security.files import SecurityFiles
from ..common import parser


def run(words: Sequence[str]) -> int:
    """Write the files and print how to use them."""
    options = _parser().parse_args(words)
    files = SecurityFiles(options.directory)
    files.create(options.host, options.bootstrap_servers)
    print(f"zkserver --config {quote(files.zkserver_config)} ...")
    print(f"kbroker --config {quote(files.kbroker_config)} ...")
    print(f"export DUOLOG_COMMAND_CONFIG={quote(files.java_config)}")
    for user in options.certificate_for:
        print(f"key and certificate of {user}: {files.certificate(user)}")
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "secure",
        "Create a certificate authority, certificates, the user admin, and settings for servers\n"
        "and clients. A later call renews the certificates and keeps the authority, the passwords\n"
        "and the hosts. `duolog up --secure` does this for a cluster on this machine.",
    )
    command.add_argument(
        "directory", metavar="DIR", help="the settings contain this path exactly as it is given"
    )
    command.add_argument(
        "--host",
        action="extend",
        type=lambda text: text.replace(",", " ").split(),
        default=[],
        metavar="NAME[,...]",
        help="names and addresses of the servers, besides localhost",
    )
    command.add_argument(
        "-b",
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT[,...]",
        help="addresses for the client files (default: the previous ones, or 127.0.0.1:9092)",
    )
    command.add_argument(
        "--certificate-for",
        action="append",
        default=[],
        metavar="USER",
        help="also issue a client certificate, for zkserver and for SSL listeners; repeatable",
    )
    return command
