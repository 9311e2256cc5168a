"""The page of tested clients and their exceptions, as Markdown."""

from collections.abc import Mapping
from typing import Final

from .clients import Client
from .runs import Outcome, Run
from .scenarios import SECTIONS
from .tools import VERSION as TOOLS_VERSION

STREAMS: Final = "streams"
TOOLS: Final = "tools"
SECURITY_TOOLS: Final = "security-tools"
_HEADINGS: Final = {
    STREAMS: """\
## Kafka Streams

The test runs a Streams program that counts words with `exactly_once_v2`. It kills the program and
the broker during a transaction, and starts the program again without its local state. The output
must have each count exactly once.
""",
    TOOLS: f"## Command-line tools of Apache Kafka {TOOLS_VERSION}\n",
    SECURITY_TOOLS: "With the file `client.properties` of `duolog up --secure`:\n",
}
_TITLES: Final = {each.name: each.title for section in SECTIONS.values() for each in section}

INTRODUCTION: Final = f"""\
# Tested Kafka clients

<!-- `make kafka-clients` writes this page. -->

These clients need only kbroker's address. We test them with {len(_TITLES)} scenarios: producing,
consuming, both group protocols, transactions, share groups, administration, security and errors.
A client skips the scenarios of features that it lacks.
"""


def render(
    runs: Mapping[Client, Run | str],
    programs: Mapping[str, Mapping[str, Outcome] | str],
    reasons: Mapping[tuple[str, str], str],
) -> str:
    """Return the page.

    `programs` has the outcomes of STREAMS and tools. A text instead of a run or of outcomes says
    why they could not be run. `reasons` explains failures by client (or key of `programs`) and
    scenario (or program); without one, the error itself is printed.
    """
    clients = [
        "| Client | Version | Passed | Failed | The client lacks |",
        "| --- | --- | --: | --: | --- |",
        *(f"| {client.title} | {_cells(run)} |" for client, run in runs.items()),
    ]
    failures = [
        f"| {client.title} | {_TITLES[name]} | {reasons.get((client.name, name), each.reason)} |"
        for client, run in runs.items()
        if isinstance(run, Run)
        for name, each in run.outcomes.items()
        if each.status == "failed"
    ]
    failures += [
        f"| `{name}` | | {reasons.get((kind, name), each.reason)} |"
        for kind, outcomes in programs.items()
        if not isinstance(outcomes, str)
        for name, each in outcomes.items()
        if each.status != "ok"
    ]
    table = ["| Client | Scenario | Cause |", "| --- | --- | --- |", *failures]
    exceptions = "\n".join(table) if failures else "Everything that was run works."
    parts = [INTRODUCTION, "\n".join(clients) + "\n", f"## Exceptions\n\n{exceptions}\n"]
    for kind, outcomes in programs.items():
        parts += [_HEADINGS[kind], _programs(outcomes)]
    return "\n".join(parts)


def _cells(run: Run | str) -> str:
    if isinstance(run, str):
        return f"not run: {run} | 0 | 0 |"
    statuses = [each.status for each in run.outcomes.values()]
    absent = {name for name, each in run.outcomes.items() if each.status == "absent"}
    lacks = [
        title.lower()
        for title, section in SECTIONS.items()
        if all(each.name in absent for each in section)
    ]
    return (
        f"{run.version} | {statuses.count('ok')} | {statuses.count('failed')} | {', '.join(lacks)}"
    )


def _programs(outcomes: Mapping[str, Outcome] | str) -> str:
    if isinstance(outcomes, str):
        return f"Not run: {outcomes}\n"
    passed = ", ".join(f"`{name}`" for name, each in outcomes.items() if each.status == "ok")
    return f"Passed: {passed or 'none'}.\n"
