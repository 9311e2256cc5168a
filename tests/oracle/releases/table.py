"""Turns the answers of Apache's brokers into the module `release_table`."""

from itertools import groupby
from typing import Any

from tests.harness import ROOT

PATH = ROOT / "protocol/duolog_protocol/kafka/release_table.py"
HEAD = '''"""What Apache Kafka answered to `python -m tests.oracle.releases --record`. Do not edit.

Each row has the first and the last release that gave an answer, and then the answer. The class
`KafkaRelease` describes the tables.
"""
'''


def _facts(offers: dict[str, Any]) -> dict[str, list]:
    return {
        "APIS": [(int(key), tuple(ends)) for key, ends in offers["apis"].items()],
        "SUPPORTED": [(name, tuple(ends)) for name, ends in offers["supported"].items()],
        "FINALIZED": list(offers["finalized"].items()),
        "TOPIC_SETTINGS": offers["topic_settings"],
        "GROUP_SETTINGS": offers["group_settings"],
    }


def write_table(answers: dict[str, dict[str, Any]]) -> None:
    """`answers` has the result of `offers_of` for each release, oldest first."""
    facts = {release: _facts(offers) for release, offers in answers.items()}
    tables: dict[str, list] = {"NAMES": list(answers)}
    for title in next(iter(facts.values())):
        rows = tables[title] = []
        for fact in sorted({fact for each in facts.values() for fact in each[title]}):
            holds = {release: fact in each[title] for release, each in facts.items()}
            runs = [list(run) for is_held, run in groupby(holds, holds.get) if is_held]
            rows += [(run[0], run[-1], fact) for run in runs]
    lines = []
    for title, rows in tables.items():
        lines += [f"{title} = [", *[f"    {row!r},".replace("'", '"') for row in rows], "]"]
    PATH.write_text("\n".join([HEAD, *lines, ""]))
