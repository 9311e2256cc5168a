"""`duolog secure DIR`: create or renew the files that secure a cluster."""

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
        "Generate a certificate authority, certificates, an admin user, and configuration files "
        "for\n"
        "servers and clients. Running it again renews the certificates, but keeps the CA, "
        "passwords\n"
        "and hosts. `duolog up --secure` does this automatically for a local cluster.",
    )
    command.add_argument(
        "directory",
        metavar="DIR",
        help="output directory; the generated settings refer to files by this path, exactly as "
        "you enter it",
    )
    command.add_argument(
        "--host",
        action="extend",
        type=lambda text: text.replace(",", " ").split(),
        default=[],
        metavar="NAME[,...]",
        help="server host names and addresses to put in the certificates, in addition to localhost",
    )
    command.add_argument(
        "-b",
        "--bootstrap-servers",
        default="",
        metavar="HOST:PORT[,...]",
        help="broker addresses to write to the client configuration files (default: the previous "
        "ones, or 127.0.0.1:9092)",
    )
    command.add_argument(
        "--certificate-for",
        action="append",
        default=[],
        metavar="USER",
        help="also issue a client certificate, for zkserver and for SSL listeners; repeatable",
    )
    return command
