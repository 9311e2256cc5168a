"""`duolog status`: list the background clusters, and tell whether the nearest one is ready."""

import argparse
import json
from collections.abc import Sequence
from typing import Any, Final

from ..common import parser
from ..common.detached_selection import add_selection, select
from ..common.detached_state import STATUS, DetachedCluster
from .announcement import Announcement
from .launcher import say
from .readiness import lost_files, silent_servers

_ANSWER_SECONDS: Final = 5.0
_ADDRESSES: Final = ("bootstrap_servers", "zookeeper", "registry_url", "console_url", "faults_url")


def run(words: Sequence[str]) -> int:
    """Print the clusters, and return 0 if the selected ones are ready."""
    given = _parser().parse_args(words)
    selection = select(given.port, given.data)
    is_named = given.port is not None or given.data is not None
    listed = selection.chosen + ([] if is_named else selection.others)
    reports = {cluster: _report(cluster, cluster in selection.chosen) for cluster in listed}
    running = selection.running(allows_several=True)

    if given.json:
        print(json.dumps({"clusters": list(reports.values())}))
    elif reports:
        print("\n\n".join(map(_text, reports.values())))
    if not running and not given.json:
        say(f"{selection.absence()}\nTo check any other cluster, run `duolog cluster health`.")
    is_ready = running and all(reports[cluster]["state"] == "ready" for cluster in running)
    return 0 if is_ready else 1


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "status",
        "List the clusters that were started with `duolog up --detach`, and their servers.\n"
        "The exit status is 0 if the nearest cluster is ready, and 1 otherwise.",
    )
    add_selection(command)
    command.add_argument("--json", action="store_true", help="print one line of JSON")
    return command


def _report(cluster: DetachedCluster, is_selected: bool) -> dict[str, Any]:
    record = cluster.record
    report: dict[str, Any] = {
        "project": record.project,
        "directory": record.directory,
        "selected": is_selected,
        "state": "ended",
        "data": record.data,
        "log": cluster.log_path,
        "servers": {},
        "problem": "",
    }
    if not cluster.is_running:
        return report | {"problem": cluster.crash_report()}
    answer = cluster.ask(STATUS, _ANSWER_SECONDS)
    if not answer:
        return report | {"state": "unresponsive" if answer is None else "starting or stopping"}

    announcement = Announcement.parse(answer)
    report |= {name: value for name, value in announcement.summary.items() if name in _ADDRESSES}
    report["servers"] = {
        name: "alive" if is_alive else "dead" for name, is_alive in announcement.servers.items()
    }
    cluster.reload()  # the cluster may have become ready since the listing
    record = cluster.record
    problem = lost_files(record, announcement) or silent_servers(
        record, announcement, is_selected=is_selected
    )
    if not problem and announcement.problem():
        advice = record.restart_advice or f"run `kill -USR1 {record.pid}`"
        problem = f"{announcement.problem()}; to recover, {advice}"
    return report | {"state": "degraded" if problem else "ready", "problem": problem}


def _text(report: dict[str, Any]) -> str:
    title = report["directory"] or "unknown project"
    rows = {name: report.get(name) for name in ("state", *_ADDRESSES, "data", "log")}
    rows |= report["servers"] | {"problem": report["problem"]}
    lines = [f"  {name:<17}  {value}" for name, value in rows.items() if value]
    return "\n".join([f"{title} (selected)" if report["selected"] else title, *lines])
