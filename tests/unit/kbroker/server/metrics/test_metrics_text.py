"""Counters of durations, and the text of the metrics."""

import asyncio
from collections.abc import Iterator
from http import HTTPStatus

import pytest
from prometheus_client.parser import text_string_to_metric_families

from duolog_protocol.broker.broker_messages import CreateTopicResponse, CreateTopicsResponse
from duolog_runtime.daemon.http_server import HttpRequest, HttpResponse
from duolog_runtime.daemon.metrics_http import Row, labels, text_of
from duolog_runtime.logs import RecordingLogger
from kbroker.counters import WINDOW_MS, ApiCounters, Durations, quantile_us
from kbroker.server.metrics import endpoint as metrics_http
from kbroker.server.metrics.endpoint import MetricsEndpoint, histogram


def test_a_quantile_lies_between_the_limits_of_its_magnitude() -> None:
    durations = Durations()
    for us in (3, 100, 100, 100):
        durations.add(us)
    assert quantile_us(durations.counts, 0.25) == 4  # 3 us is in [2, 4)
    assert quantile_us(durations.counts, 0.5) == 64 + 64 / 3  # the first of three in [64, 128)
    assert quantile_us(durations.counts, 1.0) == 128
    assert quantile_us(Durations().counts, 0.99) == 0


def test_recent_counts_forget_what_is_older_than_two_windows() -> None:
    durations = Durations()
    durations.add(1)
    assert sum(durations.recent(WINDOW_MS)) == 1
    durations.add(1)
    assert sum(durations.recent(WINDOW_MS + 1)) == 2
    assert sum(durations.recent(2 * WINDOW_MS)) == 1
    assert sum(durations.recent(3 * WINDOW_MS)) == 0
    assert sum(durations.counts) == 2


def test_errors_of_a_response_and_of_its_topics_are_counted() -> None:
    counters = ApiCounters("CreateTopics", reads_responses=True)
    topics = [
        CreateTopicResponse(name, "", code, None, 1, 1) for name, code in (("a", 36), ("b", 0))
    ]
    counters.count_errors(CreateTopicsResponse(tuple(topics)))
    assert counters.errors == {36: 1}


def test_the_text_is_valid_and_labels_are_escaped() -> None:
    durations = Durations()
    durations.add(200)
    rows: list[Row] = [
        ("lag", "Lag", "gauge", [(labels(group='a"b\\c\nd'), 3), ("", 1.5)]),
        ("seconds", "Time", "histogram", [(labels(request="Fetch"), histogram(durations))]),
    ]
    lag, seconds = text_string_to_metric_families("".join(text_of(rows)))
    assert [(each.labels, each.value) for each in lag.samples] == [
        ({"group": 'a"b\\c\nd'}, 3),
        ({}, 1.5),
    ]
    values = {
        (each.name, each.labels.get("le")): each.value
        for each in seconds.samples
        if each.labels["request"] == "Fetch"
    }
    assert values["seconds_bucket", "0.000128"] == 0
    assert values["seconds_bucket", "0.000256"] == 1
    assert values["seconds_bucket", "+Inf"] == values["seconds_count", None] == 1
    assert values["seconds_sum", None] == 0.0002


async def ask(endpoint: MetricsEndpoint) -> HttpResponse:
    answered: asyncio.Future[HttpResponse] = asyncio.get_running_loop().create_future()
    request = HttpRequest("GET", "/metrics", {}, {"host": "localhost"}, b"")
    endpoint.answer(request, answered.set_result)
    return await answered


async def test_other_work_of_the_event_loop_runs_between_two_slices(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(metrics_http, "SLICE_SECONDS", -1)  # every piece of text ends a slice
    turns = 0

    def samples() -> Iterator[tuple[str, float]]:
        for _ in range(10):
            yield "", turns

    async def work() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    working = asyncio.create_task(work())
    endpoint = MetricsEndpoint(lambda: [("turns", "Turns", "gauge", samples())], RecordingLogger())
    response = await ask(endpoint)
    working.cancel()
    seen = [line for line in response.body.decode().splitlines() if line.startswith("turns ")]
    assert len(seen) == len(set(seen)) == 10


async def test_an_error_while_collecting_is_logged_and_answered() -> None:
    log = RecordingLogger()

    def collect() -> Iterator[Row]:
        yield "a", "A", "gauge", [("", 1)]
        raise ValueError("a bug")

    response = await ask(MetricsEndpoint(collect, log))
    assert response.status is HTTPStatus.INTERNAL_SERVER_ERROR
    assert log.events == ["metrics_failed"]
