"""The page of the metrics, from the rows that the servers of a test cluster export.

A row has labels only while it has samples, so the cluster gets a topic and groups first.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from duolog import Consumer, ShareConsumer
from duolog_cluster.testing import Cluster, Member
from duolog_runtime.daemon.metrics_http import Row
from kbroker.server.metrics import values
from zkserver import metrics as zk_metrics
from zkserver.requests.tally import Tally
from zkserver.server.stats import Summary
from zkserver.server.view import ServerView

from .markdown import UndocumentedError, code, codes, contents, inline, page, sentence, table

_TOPIC: Final = "orders"
_SECONDS: Final = 120
_OTHERS: Final = "Problems"
"""Subject of the rows that `values.collect` does not yield."""


class Entry(NamedTuple):
    """One metric."""

    name: str
    kind: str
    labels: tuple[str, ...]
    meaning: str

    def cells(self) -> tuple[str, str, str]:
        """Return the row of a table."""
        if not self.meaning.strip():
            raise UndocumentedError(f"the metric {self.name} has no help text")
        labels = f" Labels: {codes(self.labels)}." if self.labels else ""
        return code(self.name), self.kind, inline(sentence(self.meaning)) + labels


def pages() -> dict[str, str]:
    """Return the page. This runs a broker and three zkservers for a moment."""
    return {"metrics.md": asyncio.run(_page())}


async def _page() -> str:
    settings = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
    async with (
        asyncio.timeout(_SECONDS),
        Cluster(topics={_TOPIC: 1}, broker_settings=settings) as cluster,
        Cluster(zk=3, brokers=0) as ensemble,
        _in_use(cluster),
    ):
        zkserver = _zkserver(_view(await ensemble.until_zk_leader()), _view(cluster.zk))
        return page(
            "Metrics",
            "[kbroker](#kbroker) and [zkserver](#zkserver) serve their metrics at `/metrics`, in "
            "the text format of Prometheus. [`deploy/`](../../deploy/README.md) has alert rules "
            "and a Grafana board.",
            *_kbroker(cluster.brokers[0]),
            *zkserver,
        )


@asynccontextmanager
async def _in_use(cluster: Cluster) -> AsyncIterator[None]:
    """Let a consumer group and a share group each finish a record. The latter stays active."""
    servers = cluster.bootstrap_servers
    await cluster.produce(_TOPIC, b"one")
    async with Consumer(
        _TOPIC,
        bootstrap_servers=servers,
        group_id="readers",
        group_protocol="consumer",
        auto_offset_reset="earliest",
    ) as consumer:
        await consumer.getone()
        await consumer.commit()
    async with ShareConsumer(_TOPIC, bootstrap_servers=servers, group_id="workers") as worker:
        while not await worker.poll(timeout_ms=200):
            await cluster.produce(_TOPIC, b"more")  # a new share group starts at the end
        await worker.commit()
        yield


def _sections(subjects: dict[str, list[Entry]]) -> list[str]:
    head = ("Metric", "Type", "Meaning")
    return [
        f"### {title}\n\n{table(head, [each.cells() for each in entries])}"
        for title, entries in subjects.items()
    ]


# ---- kbroker -----------------------------------------------------------------------------------


def _kbroker(member: Member) -> list[str]:
    problems = member.broker.problems
    assert problems is not None
    subjects = {title: _entries(rows(problems.broker)) for title, rows in values.SUBJECTS.items()}
    known = {each.name for entries in subjects.values() for each in entries}
    served = _entries(values.metrics_endpoint(problems, member.log)._rows())
    subjects = {_OTHERS: [each for each in served if each.name not in known]} | subjects
    return [
        "## kbroker",
        contents(subjects),
        "`kbroker --metrics-port PORT` turns the metrics on. Names that start with `kafka_` are "
        "those of the JMX exporter with its usual rules for Kafka, and of kafka_exporter, so "
        "existing boards work. The leader reports a partition, and the controller reports the "
        "cluster, so the sum over all brokers is correct. Counters start at 0 after a restart.",
        *_sections(subjects),
    ]


def _entries(rows: Iterable[Row]) -> list[Entry]:
    found = []
    for name, text, kind, samples in rows:
        first = next(iter(samples), None)
        if first is None:
            remedy = "give it one in `_in_use` of docs/tools/metrics.py"
            raise UndocumentedError(f"the metric {name} has no sample with its labels: {remedy}")
        found.append(Entry(name, kind, tuple(re.findall(r'(\w+)="[^"]*"', first[0])), text))
    return found


# ---- zkserver ----------------------------------------------------------------------------------


def _view(member: Member) -> ServerView:
    return member.zk.node._admin.view


def _zkserver(leader: ServerView, standalone: ServerView) -> list[str]:
    subjects = {
        title: [Entry(x.name, _kind(x), (), x.help) for x in found(leader)]
        for title, found in zk_metrics.SUBJECTS.items()
    }
    texts = [f"zk_{name}" for name, x in zk_metrics.monitor(leader).items() if isinstance(x, str)]
    always = [each for each in texts if each[3:] in zk_metrics.monitor(standalone)]
    return [
        "## zkserver",
        contents(subjects),
        "`zkserver --http-port PORT` turns the metrics on. They have ZooKeeper's names, and no "
        "labels except `quantile`. The names of counters do not end in `_total`, so Prometheus "
        "gets them with the type `untyped`. A standalone server lacks the metrics of an ensemble, "
        "and only the leader has those of followers, observers and sync requests.",
        "The four-letter word `mntr` prints the same numbers with the prefix `zk_`, and "
        "`/commands/monitor` returns them as JSON without the prefix. `mntr` also prints "
        f"{codes(always)}, and in an ensemble {codes(x for x in texts if x not in always)}.",
        table(
            ("A summary `x` has", "In Prometheus", "In `mntr`"),
            [
                (
                    "always",
                    "`x_count`, `x_sum`",
                    codes(f"zk_{each}_x" for each in ("avg", "min", "max", "cnt", "sum")),
                ),
                (
                    "with quantiles",
                    codes(zk_metrics.PROMETHEUS_QUANTILES),
                    codes(f"zk_p{each}_x" for each in (50, 95, 99, 999)),
                ),
            ],
        ),
        "Quantiles cover the latest 1024 values. The other numbers cover the time since the start "
        "or the last `srst`, which does not reset the summaries of the log and of the watches. The "
        "latency of a request lasts from the read that received it until its reply is written, in "
        "whole milliseconds.",
        *_sections(subjects),
    ]


def _kind(metric: zk_metrics.Metric) -> str:
    if isinstance(metric.value, Tally):
        return "summary with quantiles" if isinstance(metric.value, Summary) else "summary"
    return "counter" if metric.is_counter else "gauge"
