"""A Celery task that sends a record. docs/python/blocking.md explains it."""

import os

from celery import Celery

from duolog import BlockingProducer, Error

TOPIC = os.environ.get("ORDERS_TOPIC", "orders")
app = Celery("shop")  # CELERY_BROKER_URL names the queue of its tasks
producer = BlockingProducer()


@app.task(name="order", acks_late=True, autoretry_for=(Error,), max_retries=None, retry_backoff=1)
def order(item: str) -> None:
    producer.send_and_wait(TOPIC, item.encode())
