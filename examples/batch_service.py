"""A web service that stores orders in a database, in batches, with metrics and traces."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from sqlite3 import DatabaseError

from examples.order_store import DEAD, SERVERS, TOPIC, Order, store
from fastapi import FastAPI, Response
from opentelemetry import propagate, trace
from prometheus_client import Gauge, make_asgi_app

from duolog import Consumer, ConsumerMetrics, ConsumerRecord, Producer

tracer = trace.get_tracer("shop")


def handle(records: list[ConsumerRecord]) -> None:
    headers = [{name: (data or b"").decode("latin-1") for name, data in x.headers} for x in records]
    senders = [propagate.extract(each) for each in headers]
    links = [trace.Link(trace.get_current_span(each).get_span_context()) for each in senders]
    with tracer.start_as_current_span(f"process {TOPIC}", senders[0], links=links):
        store([Order.model_validate_json(each.value or b"") for each in records])


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    producer = app.state.producer = Producer(bootstrap_servers=SERVERS)
    consumer = app.state.consumer = Consumer(TOPIC, bootstrap_servers=SERVERS, group_id=TOPIC)
    async with producer, consumer:
        work = consumer.run(
            handle,
            batch_size=500,
            batch_wait_ms=200,
            retry_forever=(DatabaseError,),
            dead_letter_topic=DEAD,
        )
        app.state.storing = asyncio.create_task(work)
        yield


app = FastAPI(lifespan=lifespan)


def metrics() -> ConsumerMetrics:
    consumer: Consumer = app.state.consumer
    return consumer.metrics()


app.mount("/metrics", make_asgi_app())
Gauge("lag", "Orders that wait").set_function(lambda: sum(metrics().lag.values()))
Gauge("dead_letters", "Bad orders").set_function(lambda: metrics().records_dead)


@app.post("/orders")
async def place(order: Order) -> None:
    producer: Producer = app.state.producer
    headers: dict[str, str] = {}
    with tracer.start_as_current_span(f"send {TOPIC}"):
        propagate.inject(headers)
        await producer.send_and_wait(TOPIC, order.model_dump_json().encode(), headers=headers)


@app.get("/health")
async def health() -> Response:
    return Response(status_code=503 if app.state.storing.done() else 200)
