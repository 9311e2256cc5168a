"""The Grafana board, the rules and the documents name only metrics that the daemons export."""

import asyncio
import json
import re
from pathlib import Path

from docs.tools import problems

from duolog_cluster.testing.cluster import Cluster
from kbroker.server.metrics.problems import CHECKS
from tests.harness.waits import until

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"
RECORDED = {"duolog:consumergroup_lag:sum", "duolog:share_lag:sum"}
FROM_PROMETHEUS = {"up"}
WORDS = {
    "and",
    "by",
    "clamp_min",
    "changes",
    "count",
    "deriv",
    "group_left",
    "group_right",
    "histogram_quantile",
    "increase",
    "max",
    "min",
    "on",
    "rate",
    "sum",
    "time",
    "unless",
    "last_over_time",
    "or",
    "topk",
}


def metrics_in(expression: str) -> set[str]:
    """Return the names of the metrics in a PromQL expression."""
    text = re.sub(r"\{[^}]*\}|\[[^]]*\]", "", expression)
    text = re.sub(r"\b(by|on|group_left|group_right) *\([^)]*\)", "", text)
    return set(re.findall(r"[a-zA-Z_:][\w:]*", text)) - WORDS


def board_expressions() -> list[str]:
    board = json.loads((DEPLOY / "grafana-board.json").read_text())
    panels = [each for each in board["panels"] if each["type"] != "row"]
    return [target["expr"] for panel in panels for target in panel["targets"]]


def rule_expressions() -> list[str]:
    """Return the expressions in the rules. Long ones begin on the line after `expr`."""
    text = (DEPLOY / "alerts.yml").read_text()
    return [
        " ".join(found.split())
        for found in re.findall(r"^ +expr: (?:>-\n)?((?:.+\n)(?:^ {10}.+\n)*)", text, re.MULTILINE)
    ]


async def exported(port: int) -> set[str]:
    """Return the names in the response of `/metrics`, also of metrics without a value."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
    text = (await reader.read()).decode()
    writer.close()
    families = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    buckets = {f"{name}_bucket" for name, kind in families.items() if kind == "histogram"}
    return families.keys() | buckets


def test_names_are_found_in_expressions() -> None:
    text = 'sum by (topic) (rate(a_total{job="b"}[5m])) / on () group_left () c:d > 0.1'
    assert metrics_in(text) == {"a_total", "c:d"}
    rules = rule_expressions()
    count = len(re.findall(r"expr:", (DEPLOY / "alerts.yml").read_text()))
    assert len(rules) == count > 20
    assert 'up{job="kbroker"} == 0' in rules


async def test_the_daemons_export_all_metrics_of_the_board_and_the_rules() -> None:
    settings = {"metrics_port": 0}
    async with (
        asyncio.timeout(60),
        Cluster(zk=3, broker_settings=settings, zk_settings={"http_port": 0}) as cluster,
    ):
        await until(lambda: cluster.zk_leader is not None)
        leader = cluster.zk_leader
        assert leader is not None
        records = cluster.brokers[0].log.records
        (port,) = [values["port"] for _, event, values in records if event == "metrics_served"]
        known = await exported(port) | await exported(leader.server.node.http_port)
    for expression in [*board_expressions(), *rule_expressions()]:
        names = metrics_in(expression)
        assert names
        assert names <= known | RECORDED | FROM_PROMETHEUS, expression
    document = (ROOT / "docs/operate/monitoring.md").read_text()
    named = set(re.findall(r"`((?:kafka|kbroker|process)_[a-z_]{3,})`", document))
    rows = re.findall(r"(?m)^\| (`.*?) \|", document.split("\n## Metrics")[1].split("\n## ")[0])
    named |= set(re.findall(r"`([\w:]+)`", " ".join(rows)))
    assert len(named) > 5
    assert named <= known | RECORDED


def test_each_rule_selects_its_job_and_keeps_clusters_apart() -> None:
    for expression in rule_expressions():
        for name in metrics_in(expression) - RECORDED:
            assert not re.search(rf'\b{name}\b(?!{{job="(kbroker|zkserver)")', expression)
        for grouping in re.findall(r"\bby \(([^)]*)\)", expression):
            assert grouping.startswith("cluster, namespace"), expression


def test_the_single_numbers_of_the_board_are_current_and_have_meaningful_colours() -> None:
    panels = json.loads((DEPLOY / "grafana-board.json").read_text())["panels"]
    stats = {each["title"]: each for each in panels if each["type"] == "stat"}
    for panel in stats.values():
        assert all(target["instant"] for target in panel["targets"])
        assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"]

    def colours(title: str, *values: float) -> list[str]:
        defaults = stats[title]["fieldConfig"]["defaults"]
        assert defaults["mappings"][0]["options"]["result"]["color"] == "red"  # without data
        steps = defaults["thresholds"]["steps"][::-1]
        return [next(x["color"] for x in steps if (x["value"] or 0) <= value) for value in values]

    assert colours("Controllers", 0, 1, 2) == ["red", "green", "red"]
    assert colours("Offline partitions", 0, 1) == ["green", "red"]
    assert colours("Partitions", 362) == ["text"]
    assert colours("Free disk space", 0.05, 0.9) == ["red", "green"]


def test_each_query_of_the_board_selects_its_job_and_one_cluster() -> None:
    scope = re.escape('cluster="$cluster",namespace="$namespace"')
    for expression in board_expressions():
        for name in metrics_in(expression):
            job = "" if name in RECORDED else 'job="(kbroker|zkserver)",'
            assert not re.search(rf"\b{name}\b(?!{{{job}{scope})", expression)


def test_each_problem_of_a_broker_has_an_alert_and_a_row_in_the_reference() -> None:
    alerted = re.findall(r"problem: (\w+)}", (DEPLOY / "alerts.yml").read_text())
    assert set(alerted) == {kind.label for kind in CHECKS}
    assert problems.PATH.read_text() == problems.current_text(), "run `make reference`"


def test_the_probes_that_restart_a_server_do_not_wait_for_its_recovery() -> None:
    text = (DEPLOY / "chart/templates/servers.yaml").read_text()
    paths = re.findall(r"(?:startup|liveness)Probe:.*\n +httpGet: \{path: (\S+),", text)
    assert paths == ["/health", "/health"]
