"""Parses the flags that Kafka's scripts share, and refuses those that our replacements lack."""

import argparse
import inspect
import math
import re
import sys
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NoReturn

from duolog.client_config import read_properties
from duolog_protocol.errors import ConfigError
from duolog_runtime.system import as_file
from duolog_runtime.version import VERSION

from ...cli.common import run_async
from ...cli.common.advice_context import context_of
from ...cli.common.credentials import ConnectionOptions, add_credentials, connection_of
from ...cli.common.notices import say
from ...cli.common.usage import arguments_of, unexpected
from ...cli.output import printable, without_logins
from ...cli.remedies import CONTEXT
from .zookeeper import registered_brokers

_OF_SECURITY: Final = ("ssl.", "sasl.", "security.", "bootstrap.servers")
_JAVA_CODE: Final = ("interceptor.classes", "partitioner.class")
_IN_ANY_CASE: Final = ("group.protocol", "acks")


class _OneValue(argparse.Action):
    """Refuses a second value of an option, as Kafka does. Python would take the last one."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        first = vars(namespace).setdefault("first_values", {}).setdefault(option_string, values)
        if option_string and first != values:
            parser.error(f"found multiple arguments for option {option_string}: give only one")
        setattr(namespace, self.dest, values)


class ScriptParser(argparse.ArgumentParser):
    """The parser of one script. As in Kafka, a wrong argument gives the status 1."""

    def __init__(self, tool: str, command: str, lacking: Mapping[str, str] | None = None) -> None:
        """`command` does the job in duolog. `lacking` maps flags of Kafka to their remedies."""
        super().__init__(tool, epilog=f"`duolog help {command}` has further operations.")
        self.register("action", None, _OneValue)
        self._command = command
        self._lacking = {"--zookeeper": "use --bootstrap-server HOST:PORT", **(lacking or {})}
        self.add_argument(
            "--bootstrap-server", "--broker-list", dest="bootstrap_servers", metavar="HOST:PORT"
        )
        self.add_argument("--version", action="version", version=f"{VERSION} (duolog)")
        self.add_argument("words", nargs="*", help=argparse.SUPPRESS)  # Kafka ignores them too
        add_credentials(self)

    def add_zookeeper(self) -> None:
        """Accept --zookeeper, as Kafka did before 3.0."""
        del self._lacking["--zookeeper"]
        self.add_argument("--zookeeper", metavar="HOST:PORT", help="find the brokers there")

    def add_verbs(self, *verbs: str) -> None:
        """Require one of these words, as Kafka's newer scripts do. `verb` has it."""
        self.add_argument("--bootstrap-controller", metavar="HOST:PORT", help="for health checks")
        self.usage = f"%(prog)s --bootstrap-server HOST:PORT {{{','.join(verbs)}}} [OPTION...]"
        self.set_defaults(verbs=verbs)

    def add_flags(self, *flags: str) -> None:
        """Add options without a value."""
        for each in flags:
            self.add_argument(each, action="store_true")

    def add_actions(self, *flags: str) -> None:
        """Add options of which exactly one is needed. `action` has its name."""
        group = self.add_mutually_exclusive_group()
        for each in flags:
            group.add_argument(each, dest="action", action="store_const", const=each[2:])
        self.set_defaults(actions=flags)

    def parse(self, words: Sequence[str]) -> argparse.Namespace:
        """Return the options with the addresses of the brokers, or exit. Raises Error."""
        options = self.parse_flags(words)
        find_brokers(vars(options).get("zookeeper"), options.connection)
        return options

    def parse_flags(self, words: Sequence[str]) -> argparse.Namespace:
        """Return the options, or exit."""
        words = self._with_usual_dashes(words)
        for flag in (each.partition("=")[0] for each in words):
            if flag in self._lacking:
                self.exit(1, f"{self.prog}: {flag} is not supported: {self._lacking[flag]}\n")
        options, others = self.parse_known_intermixed_args(words)
        if others:
            self.error(unexpected(self, others))
        zookeeper = vars(options).get("zookeeper")
        if zookeeper and options.bootstrap_servers:
            self.error("give only one of --bootstrap-server and --zookeeper")
        controller = vars(options).get("bootstrap_controller")
        if controller and options.bootstrap_servers:
            self.error("give only one of --bootstrap-server and --bootstrap-controller")
        if not (zookeeper or controller or options.bootstrap_servers):
            self.error("--bootstrap-server is required")
        if "actions" in options and options.action is None:
            self.error(f"give one of {', '.join(options.actions)}")
        if "verbs" in options:
            options.verb = " ".join(options.words)
            if options.verb not in options.verbs:
                self.error(f"give one of {', '.join(options.verbs)}, not {options.verb!r}")
        if controller:
            options.bootstrap_servers = self._ask_controller(controller, options.verb)
        CONTEXT.set(context_of(vars(options)))
        options.connection = connection_of(vars(options))
        return options

    def _ask_controller(self, address: str, verb: str) -> str:
        """Return the broker that answers in its place, or exit after its own answer."""
        from .controllers import broker_or_report

        if verb not in ("describe", "cluster-id", "list-endpoints"):
            self.error(f"{verb} needs a broker: use --bootstrap-server HOST:PORT")
        if not (broker := broker_or_report(address)):
            self.exit()
        return broker

    def _with_usual_dashes(self, words: Sequence[str]) -> list[str]:
        """In Kafka, a word with one dash is the value of the option before it, or a long option."""
        valued = {
            x for each in arguments_of(self) if each.nargs is None for x in each.option_strings
        }
        rewritten: list[str] = []
        for each in words:
            if rewritten and rewritten[-1] in valued and re.match("-[^-]", each):
                rewritten[-1] += f"={each}"
            else:
                rewritten.append(re.sub(r"^-(?=[a-z][a-z.-]+(=|$))", "--", each))
        return rewritten

    def error(self, message: str) -> NoReturn:
        """Name the command of duolog, and exit."""
        remedy = f"`duolog {self._command}` may do the job: see `duolog help {self._command}`"
        self.exit(1, f"{self.prog}: {printable(without_logins(message))}\n{remedy}\n")


def find_brokers(zookeeper: str | None, connection: ConnectionOptions) -> None:
    """With --zookeeper, wait for a broker and use its address. Raises Error."""
    if zookeeper:
        connection.bootstrap_servers = run_async(registered_brokers(zookeeper, connection))
        del connection.client_arguments  # cached without the address


def pairs_of(flag: str, given: Sequence[str]) -> dict[str, str]:
    """Parse the values NAME=VALUE of an option. Raises ConfigError."""
    if not all(each.partition("=")[0] and "=" in each for each in given):
        raise ConfigError(flag, "...", "must be NAME=VALUE")
    return dict(each.partition("=")[::2] for each in given)


def properties_of(connection: ConnectionOptions, given: Sequence[str]) -> dict[str, str]:
    """Add settings from flags to those of --command-config, and return all. Raises ConfigError."""
    if pairs := pairs_of("--command-property", given):
        # One reader knows the names of Java and of librdkafka, and it reads files.
        lines = []
        for name, value in pairs.items():
            escaped = value.replace("\\", "\\\\").replace("\n", " ")
            lines.append(f"{name}={escaped}\n")
        with as_file("".join(lines).encode()) as path:
            connection.properties = read_properties(path)
    return {**connection.file, **connection.properties}


def arguments_for(client: Callable[..., Any], properties: Mapping[str, str]) -> dict[str, Any]:
    """Convert the properties that are not about security to arguments. Raises ConfigError."""
    known = inspect.signature(client, annotation_format=Format.STRING).parameters
    found: dict[str, Any] = {}
    for name, text in properties.items():
        value = text.strip().lower() if name in _IN_ANY_CASE else text.strip()
        argument = name.replace(".", "_")
        kinds = str(known[argument].annotation).split(" | ") if argument in known else []
        if name.startswith(_OF_SECURITY):
            continue
        if name in _JAVA_CODE:
            raise ConfigError(name, value, "is not supported, because it names Java code")
        if "int" in kinds and re.fullmatch("[-+]?[0-9]{1,18}", value):
            found[argument] = int(value)
        elif "bool" in kinds and value.lower() in ("true", "false"):
            found[argument] = value.lower() == "true"
        elif "str" in kinds and name != "partition.assignment.strategy":
            found[argument] = value
        elif {"int", "bool"} & {*kinds}:
            raise ConfigError(name, value, f"must have the type {kinds[0]}")
        else:
            say(f"the property {name} has no effect")
    return found


def is_true(properties: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Read a property as Java reads a boolean."""
    return properties[name].strip().lower() == "true" if name in properties else default


def double_text(number: float) -> str:
    """Format a number as Java's `Double.toString` does."""
    if not math.isfinite(number):
        return repr(number).replace("inf", "Infinity").replace("nan", "NaN")
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(float(number))
    digits, _, exponent = f"{Decimal(repr(number)).normalize():E}".partition("E")
    return f"{digits if '.' in digits else f'{digits}.0'}E{int(exponent)}"


def deprecated(start: str, given: Mapping[str, object], successors: Mapping[str, str]) -> None:
    """Print the lines of Kafka 4.4 about old flags, which go to stdout there too."""
    for old, new in successors.items():
        if given[old[2:].replace("-", "_")]:
            print(
                f"{start} {old} is deprecated and will be removed in a future version. "
                f"Use {new} instead.",
                flush=True,
            )


def print_table(head: str, rows: Sequence[Sequence[object]]) -> None:
    """Print columns as Kafka does. `head` has their names, separated by commas."""
    lines = [head.split(",")]
    for row in rows:
        lines.append([printable("-" if cell in (None, "") else cell) for cell in row])
    widths = [max(15, *map(len, column)) for column in zip(*lines, strict=True)]
    for cells in lines:
        print(" ".join(map(str.ljust, cells, widths, strict=False)).rstrip())
    sys.stdout.flush()
