"""Run clients and tools of Apache Kafka with kbroker, and write docs/reference/kafka-clients.md.

    python -m tests.compat.kafka                  # all clients and tools; writes the page
    python -m tests.compat.kafka --only aiokafka  # some clients; prints the table
    python -m tests.compat.kafka --quick          # a part of the scenarios; prints the table
    python -m tests.compat.kafka -k transaction   # scenarios with this word; prints the table
    python -m tests.compat.kafka -k security      # TLS, SASL, ACLs, and the tools for them

`known-failures.txt` gives the reason for each scenario that is known to fail. The exit status is 1
if another one fails. Clients are fetched into `.kafka-clients` on first use. A client that cannot
be fetched is reported as not run.
"""

import argparse
import asyncio
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from duolog_cluster.launch.processes import ProcessCluster
from tests.harness import ROOT
from tests.harness.downloads import NotRunError

from .clients import CLIENTS, Client
from .runs import Outcome, Run, run_client
from .scenarios import NAMES, QUICK
from .security import DENIED, SecuredBroker, expecting_denial
from .skipped_offsets import SKIPPED, run_with_gaps
from .streams import run_streams
from .table import SECURITY_TOOLS, STREAMS, TOOLS, render
from .tools import run_tools

PAGE: Final = ROOT / "docs/reference/kafka-clients.md"
KNOWN_FAILURES: Final = Path(__file__).parent / "known-failures.txt"
SETTINGS: Final = ("--log-level", "error")


def known_failures() -> dict[tuple[str, str], str]:
    """Return the reasons by client and scenario. Raises ValueError if one is missing."""
    found = {}
    for line in KNOWN_FAILURES.read_text().splitlines():
        if line.strip() and not line.startswith("#"):
            client, scenario, reason = line.split(" ", 2)
            found[client, scenario] = reason
    return found


async def run_all(
    chosen: Sequence[str], names: Sequence[str]
) -> tuple[dict[Client, Run | str], dict[str, dict[str, Outcome] | str]]:
    """Run clients one after the other with one broker, then Kafka Streams and the tools.

    Those that cannot be fetched have a text that tells why instead of outcomes.
    """
    runs: dict[Client, Run | str] = {}
    programs: dict[str, dict[str, Outcome] | str] = {}
    with tempfile.TemporaryDirectory(prefix="kafka-clients-") as data:
        secured = SecuredBroker(Path(data, "secured"))
        async with secured.pair, ProcessCluster(data, kbroker_arguments=SETTINGS) as pair:
            for client in (each for each in CLIENTS if each.name in chosen):
                try:
                    command = await asyncio.to_thread(client.prepare)
                except NotRunError as error:
                    runs[client] = str(error)
                    print(f"{client.name}: not run: {error}", flush=True)
                    continue
                await secured.prepare(client.name)
                command = ["env", f"KAFKA_LOGINS={secured.logins}", *command]
                run = runs[client] = await run_scenarios(pair, command, names)
                if DENIED in names:
                    run.outcomes[DENIED] = expecting_denial(run.outcomes[DENIED])
                report(f"{client.name} {run.version}", run.outcomes)
            runners = {
                STREAMS: lambda: run_streams(pair),
                TOOLS: lambda: run_tools(pair, data),
                SECURITY_TOOLS: secured.run_tools,
            }
            for name in (each for each in runners if each in chosen):
                try:
                    outcomes = programs[name] = await runners[name]()
                    report(name, outcomes)
                except NotRunError as error:
                    programs[name] = str(error)
                    print(f"{name}: not run: {error}", flush=True)
    return runs, programs


async def run_scenarios(pair: ProcessCluster, command: Sequence[str], names: Sequence[str]) -> Run:
    """Run a client's scenarios. The one with skipped offsets needs a broker of its own."""
    others = [name for name in names if name != SKIPPED]
    parts = [await run_client(pair, command, others)] if others else []
    if SKIPPED in names:
        parts.append(await run_with_gaps(command))
    return Run(parts[0].version, {name: x for part in parts for name, x in part.outcomes.items()})


def report(name: str, outcomes: Mapping[str, Outcome]) -> None:
    """Print the number of successes, and every failure."""
    print(f"{name}: {[each.status for each in outcomes.values()].count('ok')} ok", flush=True)
    for scenario, outcome in outcomes.items():
        if outcome.status == "failed":
            print(f"  {scenario}: {outcome.reason}", flush=True)


def main(arguments: Sequence[str]) -> int:
    """Run the clients. The exit status is 0 if only known failures occurred."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.kafka")
    clients = [client.name for client in CLIENTS]
    choices = [*clients, STREAMS, TOOLS, SECURITY_TOOLS]
    parser.add_argument("--only", action="append", choices=choices, help="run only this client")
    parser.add_argument("--quick", action="store_true", help="run only a part of the scenarios")
    parser.add_argument("-k", default="", metavar="WORD", help="run only scenarios with this word")
    options = parser.parse_args(arguments)
    is_part = options.quick or options.k
    names = [name for name in (QUICK if options.quick else NAMES) if options.k in name]
    if not names:
        parser.error(f"no scenario contains {options.k!r}; scenarios.py has the names")
    if options.k and options.k in SECURITY_TOOLS:
        clients.append(SECURITY_TOOLS)
    reasons = known_failures()
    runs, programs = asyncio.run(run_all(options.only or (clients if is_part else choices), names))
    page = render(runs, programs, reasons)
    if options.only or is_part:
        print(page)
    else:
        PAGE.write_text(page)
    outcomes = {client.name: run.outcomes for client, run in runs.items() if isinstance(run, Run)}
    outcomes |= {name: found for name, found in programs.items() if isinstance(found, dict)}
    failed = {
        (client, name)
        for client, found in outcomes.items()
        for name, outcome in found.items()
        if outcome.status == "failed"
    }
    return 1 if failed - reasons.keys() or not outcomes else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
