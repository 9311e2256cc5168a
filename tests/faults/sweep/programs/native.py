"""The programs with duolog's client."""

import asyncio
from contextlib import suppress

from duolog import CommitFailedError, Consumer, Error, Producer, TransactionAbortedError

from . import BATCH_BYTES, INPUTS_COUNT, ROUNDS, outputs_of
from .host import Job, serve


class _WantedAbortError(Exception):
    """Leaves the block of a transaction, which aborts it."""


def _new_producer(job: Job, **more: str) -> Producer:
    return Producer(**job.producer_settings, **more, batch_size=BATCH_BYTES)


def _new_consumer(job: Job) -> Consumer:
    return Consumer(job.source, **job.consumer_settings, group_protocol=job.protocol)


async def produce(job: Job) -> None:
    async with _new_producer(job) as producer:
        for numbers in ROUNDS:
            if numbers.start:
                await asyncio.to_thread(job.pause)
            futures = {number: await producer.send(**job.record(number)) for number in numbers}
            for number, future in futures.items():
                try:
                    job.report("sent", number, (await future).offset)
                except Error as error:
                    job.report("error", repr(error))


async def transact(job: Job) -> None:
    async with _new_producer(job, transactional_id=job.name) as producer:
        for numbers in ROUNDS:
            if numbers.start:
                await asyncio.to_thread(job.pause)
            while True:
                try:
                    async with producer.transaction():
                        for number in numbers:
                            await producer.send(**job.record(number))
                    break
                except TransactionAbortedError as error:
                    job.report("aborted", repr(error))
            job.report_commit(numbers)


async def transform(job: Job) -> None:
    producer = _new_producer(job, transactional_id=job.name)
    async with producer, _new_consumer(job) as consumer:
        while (offset := (await consumer.getone()).offset) < INPUTS_COUNT:
            try:
                with suppress(_WantedAbortError):
                    async with producer.transaction(consumer):
                        for number in outputs_of(offset):
                            await producer.send(**job.record(number))
                        if job.wants_abort():
                            await producer.flush()
                            raise _WantedAbortError
                    job.report_commit(outputs_of(offset))
            except TransactionAbortedError as error:
                job.report("aborted", repr(error))


async def consume(job: Job) -> None:
    while True:
        async with _new_consumer(job) as consumer:
            for _ in range(2):
                offset = (await consumer.getone()).offset
                if offset == INPUTS_COUNT:
                    return
                job.report("read", offset)

                try:
                    await consumer.commit()
                    job.report("committed", offset)
                except CommitFailedError as error:
                    job.report("aborted", repr(error))


if __name__ == "__main__":
    serve(produce, transact, transform, consume)
