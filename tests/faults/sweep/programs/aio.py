"""The programs with aiokafka, whose errors in a transaction are all fatal."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.errors import KafkaError

from . import BATCH_BYTES, INPUTS_COUNT, ROUNDS, outputs_of
from .host import Job, serve


class _WaitForTransaction(ConsumerRebalanceListener):
    """aiokafka rebalances in the background, so a revocation must wait for the transaction."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()

    async def on_partitions_revoked(self, revoked: object) -> None:
        async with self.lock:
            pass

    async def on_partitions_assigned(self, assigned: object) -> None:
        pass


def _new_producer(job: Job, **more: str) -> AIOKafkaProducer:
    return AIOKafkaProducer(**job.producer_settings, **more, max_batch_size=BATCH_BYTES)


async def produce(job: Job) -> None:
    async with _new_producer(job) as producer:
        for numbers in ROUNDS:
            if numbers.start:
                await asyncio.to_thread(job.pause)
            futures = {number: await producer.send(**job.record(number)) for number in numbers}
            for number, future in futures.items():
                try:
                    job.report("sent", number, (await future).offset)
                except KafkaError as error:
                    job.report("error", repr(error))


async def transact(job: Job) -> None:
    async with _new_producer(job, transactional_id=job.name) as producer:
        for numbers in ROUNDS:
            if numbers.start:
                await asyncio.to_thread(job.pause)
            async with producer.transaction():
                futures = [await producer.send(**job.record(number)) for number in numbers]
                await asyncio.gather(*futures)
            job.report_commit(numbers)


async def transform(job: Job) -> None:
    source = TopicPartition(job.source, 0)
    listener = _WaitForTransaction()
    consumer = AIOKafkaConsumer(**job.consumer_settings)
    consumer.subscribe([job.source], listener=listener)
    async with _new_producer(job, transactional_id=job.name) as producer, consumer:
        while (offset := (await consumer.getone()).offset) < INPUTS_COUNT:
            async with listener.lock:
                await producer.begin_transaction()
                for number in outputs_of(offset):
                    await producer.send(**job.record(number))
                await producer.send_offsets_to_transaction({source: offset + 1}, job.name)

                if job.wants_abort():
                    await producer.abort_transaction()
                    consumer.seek(source, offset)
                else:
                    await producer.commit_transaction()
                    job.report_commit(outputs_of(offset))


async def consume(job: Job) -> None:
    while True:
        async with AIOKafkaConsumer(job.source, **job.consumer_settings) as consumer:
            for _ in range(2):
                offset = (await consumer.getone()).offset
                if offset == INPUTS_COUNT:
                    return
                job.report("read", offset)

                try:
                    await consumer.commit({TopicPartition(job.source, 0): offset + 1})
                    job.report("committed", offset)
                except KafkaError as error:
                    job.report("aborted", repr(error))


if __name__ == "__main__":
    serve(produce, transact, transform, consume)
