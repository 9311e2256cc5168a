"""A web service that stores orders in a topic, and counts them in the background."""

import asyncio
import logging
import os
import signal
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from fastapi.responses import JSONResponse
from pydantic import BaseModel

from duolog import Consumer, ConsumerRecord, Error, Producer, RecordDecodeError

SERVERS = os.environ.get("DUOLOG_BOOTSTRAP_SERVERS", "127.0.0.1:9092")
TOPIC = os.environ.get("ORDERS_TOPIC", "orders")
log = logging.getLogger("shop")
totals = Counter[str]()


class Order(BaseModel):
    item: str
    count: int


def skip(error: RecordDecodeError) -> None:
    log.warning("skipped offset %d of %s-%d", error.offset, error.topic, error.partition)


def new_consumer() -> Consumer[bytes, Order]:
    return Consumer(
        TOPIC,
        bootstrap_servers=SERVERS,
        group_id=f"{TOPIC}-counter",
        value_deserializer=Order.model_validate_json,
        on_deserializer_error=skip,
    )


async def count(record: ConsumerRecord[bytes, Order]) -> None:
    if record.value is not None:
        totals[record.value.item] += record.value.count


def end_service_on_failure(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        os.kill(os.getpid(), signal.SIGTERM)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    producer = app.state.producer = Producer(bootstrap_servers=SERVERS)
    consumer = app.state.consumer = new_consumer()
    async with producer, consumer:
        counting = asyncio.create_task(consumer.run(count))
        counting.add_done_callback(end_service_on_failure)
        yield
    await counting


app = FastAPI(lifespan=lifespan)


@app.post("/orders")
async def place(order: Order) -> dict[str, int]:
    producer: Producer = app.state.producer
    try:
        value = order.model_dump_json().encode()
        stored = await producer.send_and_wait(TOPIC, value, order.item.encode(), timeout=10)
    except Error as error:
        outcome = "is not stored" if error.definite else "may be stored"
        raise HTTPException(503, f"the order {outcome}: {error}") from error
    return {"partition": stored.partition, "offset": stored.offset}


@app.get("/totals")
async def show_totals() -> dict[str, int]:
    return dict(totals)


@app.get("/health")
async def health() -> JSONResponse:
    states = {"producer": app.state.producer.health(), "consumer": app.state.consumer.health()}
    status = 503 if any(each.state in ("failed", "stopped") for each in states.values()) else 200
    return JSONResponse({name: each._asdict() for name, each in states.items()}, status)
