"""The `duolog` command: start servers, manage topics, send and print records, browse znodes.

This module selects the subcommand and turns errors into an exit status. Each subcommand is a module
under `cli`, and is imported only when it is used.

Exit status: 0 success, 1 failure, 2 wrong usage, 130 interrupted by Ctrl-C.
"""

import sys

TYPE_CHECKING = False
"""True for type checkers. This module imports little, so that it soon handles Ctrl-C."""
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Final

VERBS: Final = {
    "up": ("cli.servers.up", "run zkservers and kbrokers on this machine until Ctrl-C"),
    "down": ("cli.servers.down", "stop a cluster started with `duolog up --detach`"),
    "status": ("cli.servers.status", "list the background clusters and their servers"),
    "logs": ("cli.servers.logs", "print the log of a background cluster"),
    "run": ("cli.servers.run", "run a command, such as a test suite, with a temporary cluster"),
    "fault": (
        "cli.servers.fault",
        "inject faults into a cluster started with `duolog run --faults`",
    ),
    "server": ("cli.servers.server", "run a broker and its zkserver in one process"),
    "cluster": (
        "cli.admin.cluster",
        "show the brokers, check their health, balance them and elect leaders",
    ),
    "topic": ("cli.admin.topic", "create, list, describe, alter and delete topics"),
    "produce": ("cli.records.produce", "send lines of text or whole files to a topic"),
    "consume": ("cli.records.consume", "print the records of a topic"),
    "group": ("cli.admin.group", "list, describe, reset and delete consumer groups"),
    "schema": ("cli.admin.schema", "list, print, register and delete schemas"),
    "reassign": ("cli.admin.reassign", "move partitions to other brokers"),
    "aside": (
        "cli.admin.aside",
        "list, read and delete records that brokers have set aside (quarantined)",
    ),
    "transaction": ("cli.admin.transaction", "list, describe and abort transactions"),
    "user": ("cli.admin.user", "list, create and delete users"),
    "acl": ("cli.admin.acl", "list, add and remove ACLs"),
    "quota": ("cli.admin.quota", "set rate limits for users, client ids and IP addresses"),
    "secure": (
        "cli.servers.secure",
        "create or renew the certificates and settings of a secured cluster",
    ),
    "top": ("cli.admin.top", "show a live view of traffic, lag and disk usage"),
    "console": (
        "cli.servers.console",
        "run the web console for topics, groups, schemas and znodes",
    ),
    "registry": (
        "cli.servers.registry",
        "run a schema registry for Avro, JSON Schema and Protobuf",
    ),
    "zk": ("cli.zk", "read and change znodes, and show the status of an ensemble"),
    "profile": ("cli.admin.profile", "save cluster addresses and credentials as named profiles"),
    "completion": ("cli.completion", "print a script for tab completion in bash or zsh"),
}
_GROUPS: Final = {
    "Run servers": "up down status logs server registry",
    "Test programs": "run fault",
    "Work with data": "topic produce consume group schema zk",
    "Operate a cluster": "cluster top console reassign transaction aside",
    "Control access": "secure user acl quota",
    "Set up this command": "profile completion",
}
"""The headings of the help text, with their commands."""
_GUESSES: Final = {
    "start": "up",
    "stop": "down",
    "serve": "server",
    "ps": "status",
    "health": "cluster health",
    "send": "produce",
    "publish": "produce",
    "read": "consume",
    "tail": "consume",
    "list": "topic list",
    "ls": "topic list",
    "create": "topic create",
    "test": "run",
    "chaos": "run --chaos",
    "zookeeper": "zk",
    "ui": "console",
    "context": "profile",
}
"""Words that people try, and the commands that they mean."""
_WITH_SUBCOMMANDS: Final = (
    "fault",
    "cluster",
    "topic",
    "group",
    "schema",
    "reassign",
    "aside",
    "transaction",
    "user",
    "acl",
    "quota",
    "zk",
    "profile",
)
_PURPOSE: Final = "Run Kafka- and ZooKeeper-compatible servers, and work with their data."
_EXAMPLE: Final = """\
Example, with `duolog up` running in another terminal:
  duolog topic create greetings
  echo hello | duolog produce greetings
  duolog consume greetings --exit
  duolog zk tree /brokers
"""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    return run_guarded(lambda: _main(arguments))


def run_guarded(command: Callable[[], int]) -> int:
    """Return the exit status of a command, also after Ctrl-C or an error of stdout."""
    try:
        from .interrupts import exit_on_interrupt

        with exit_on_interrupt():
            from duolog_runtime.daemon.output import require_complete_writes

            require_complete_writes()
            try:
                return command()
            finally:
                if sys.stdout is not None:
                    sys.stdout.flush()  # at the exit, a closed pipe would print a traceback
    except BrokenPipeError:
        return _discard_output()
    except OSError as error:
        print(f"duolog: the output is incomplete: {error.strerror or error}", file=sys.stderr)
        _discard_output()
        return 1
    except KeyboardInterrupt:
        return 130


def _discard_output() -> int:
    """Drop what stdout cannot take, for example because its reader `head` has exited."""
    import os

    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return 0


def _main(arguments: Sequence[str] | None) -> int:
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words[:1] == ["help"] and words[1:2] not in ([], ["help"], ["-h"], ["--help"]):
        words = [*words[1:], "--help"]
    elif words[1:2] == ["help"] and words[0] in _WITH_SUBCOMMANDS:
        words = [words[0], *words[2:], "--help"]
    if not words or words[0] in {"-h", "--help", "help"}:
        print(usage())
        return 0 if words else 2
    if words[0] in {"--version", "-V", "version"}:
        from duolog_protocol.batches.walk_form import FORM
        from duolog_runtime.version import VERSION

        print(f"duolog {VERSION} ({FORM})")
        return 0
    verb = VERBS.get(words[0])
    if verb is None:
        from .output import without_logins

        word = without_logins(words[0])
        text = f"unknown command {word!r}{_hint(word)} `duolog --help` lists all commands."
        print(f"duolog: {text}", file=sys.stderr)
        return 2
    from contextvars import copy_context

    if arguments is None and not verb[0].startswith("cli.servers."):  # the process is ours
        _collect_rarely()
    return copy_context().run(_run, verb[0], words[1:])


def _collect_rarely() -> None:
    """Save the collector's visits to modules and records, which have no cycles to free."""
    import atexit
    import gc

    gc.set_threshold(200_000)
    atexit.register(gc.freeze)


def _hint(word: str) -> str:
    import difflib

    if word.startswith("-"):
        return "; options must come after the command."
    near = difflib.get_close_matches(word.lower(), VERBS, n=1, cutoff=0.7)
    guess = _GUESSES.get(word.lower()) or "".join(near)
    return f"; did you mean {guess!r}?" if guess else "."


def usage() -> str:
    """Return the help text: the subcommands by purpose, and an example."""
    width = max(map(len, VERBS))
    lines = ["usage: duolog COMMAND ...", "", _PURPOSE, ""]
    for heading, verbs in _GROUPS.items():
        lines.append(f"{heading}:")
        lines += [f"  {verb:<{width}}  {VERBS[verb][1]}" for verb in verbs.split()]
        lines.append("")
    return "\n".join([*lines, _EXAMPLE, "Run `duolog help COMMAND` for details."])


def _run(module: str, words: list[str]) -> int:
    from contextlib import nullcontext
    from importlib import import_module

    from duolog_protocol.errors import ConfigError, Error
    from duolog_runtime.system import write_utf8

    from .output import error_text, guarded_terminal
    from .remedies import with_remedy

    write_utf8()
    # The logs of servers have colours of their own.
    is_server = module.startswith("cli.servers.") and module != "cli.servers.fault"
    try:
        with nullcontext() if is_server else guarded_terminal():
            code: int = import_module(f"duolog_cluster.{module}").run(words)
    except BrokenPipeError:
        return _discard_output()
    except (Error, OSError) as error:
        message = error_text(error, may_have_lines=is_server)
        print(f"duolog: {with_remedy(message, error)}", file=sys.stderr)
        return 2 if isinstance(error, ConfigError) else 1
    return code
