"""The table of clients and features, as Markdown."""

from __future__ import annotations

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

A word count with `exactly_once_v2` is killed during a transaction, and so is the broker. The
program starts again without its local state. The output must have each count exactly once.
""",
    TOOLS: f"## Command-line tools of Apache Kafka {TOOLS_VERSION}\n",
    SECURITY_TOOLS: "With the file `client.properties` of `duolog up --secure`:\n",
}
_SIGNS: Final = {"ok": "✓", "absent": "–", "failed": "✗"}

INTRODUCTION: Final = """\
# Clients of Apache Kafka with kbroker

kbroker speaks Kafka's protocol on its client port. Programs written for Kafka need only its
address. `make kafka-clients` runs the scenarios below with each client against one kbroker, and
writes this page.

| Sign | Meaning |
| --- | --- |
| ✓ | works |
| ✗ | fails; the reason is below the tables |
| – | the client has no such feature |
| ? | not run on the machine that wrote this page |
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
    parts = [INTRODUCTION]
    if runs:
        parts.append(_versions(runs))
    for section, scenarios in SECTIONS.items() if runs else ():
        titles = " | ".join(client.title for client in runs)
        lines = [f"## {section}\n", f"| | {titles} |", "| --- |" + " :-: |" * len(runs)]
        for scenario in scenarios:
            signs = " | ".join(_sign(run, scenario.name) for run in runs.values())
            lines.append(f"| {scenario.title} | {signs} |")
        parts.append("\n".join(lines) + "\n")
    failures = [
        f"- {client.title}, {scenario.title}: "
        f"{reasons.get((client.name, scenario.name)) or run.outcomes[scenario.name].reason}"
        for client, run in runs.items()
        if isinstance(run, Run)
        for scenarios in SECTIONS.values()
        for scenario in scenarios
        if _sign(run, scenario.name) == "✗"
    ]
    for kind, outcomes in programs.items():
        parts += [_HEADINGS[kind], _programs(outcomes)]
        if not isinstance(outcomes, str):
            failures += [
                f"- {name}: {reasons.get((kind, name)) or outcome.reason}"
                for name, outcome in outcomes.items()
                if outcome.status != "ok"
            ]
    text = "\n".join(failures) if failures else "Everything that was run works."
    parts.append(f"## What does not work\n\n{text}\n")
    return "\n".join(parts)


def _versions(runs: Mapping[Client, Run | str]) -> str:
    lines = ["| Client | Version |", "| --- | --- |"]
    for client, run in runs.items():
        text = run.version if isinstance(run, Run) else f"not run: {run}"
        lines.append(f"| {client.title} | {text} |")
    return "\n".join(lines) + "\n"


def _programs(outcomes: Mapping[str, Outcome] | str) -> str:
    if isinstance(outcomes, str):
        return f"Not run: {outcomes}\n"
    lines = ["| Program | |", "| --- | :-: |"]
    lines += [f"| `{name}` | {_SIGNS[outcome.status]} |" for name, outcome in outcomes.items()]
    return "\n".join(lines) + "\n"


def _sign(run: Run | str, name: str) -> str:
    if isinstance(run, str) or name not in run.outcomes:
        return "?"
    return _SIGNS[run.outcomes[name].status]
