"""The programs with kafka-python."""

import logging
from contextlib import closing, suppress

from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.errors import KafkaConnectionError, KafkaError

from . import BATCH_BYTES, INPUTS_COUNT, ROUNDS, outputs_of
from .host import Job, serve


def _new_producer(job: Job, **more: str) -> KafkaProducer:
    def report_warning(record: logging.LogRecord) -> bool:
        if f"client_id={job.name}.producer " in record.getMessage():
            job.report("logged", record.getMessage())
        return True

    logging.getLogger("kafka.producer.sender").addFilter(report_warning)
    return KafkaProducer(**job.producer_settings, **more, batch_size=BATCH_BYTES)


def _new_consumer(job: Job) -> KafkaConsumer:
    consumer = KafkaConsumer(job.source, **job.consumer_settings)

    # A member that joins before it has its metadata may get no partitions.
    while True:
        with suppress(KafkaConnectionError):
            if consumer.partitions_for_topic(job.source):
                return consumer


def _next_offset(consumer: KafkaConsumer) -> int:
    while True:
        for (record,) in consumer.poll(1000, max_records=1).values():
            return record.offset


def _offsets_after(job: Job, offset: int) -> dict[TopicPartition, OffsetAndMetadata]:
    return {TopicPartition(job.source, 0): OffsetAndMetadata(offset + 1, "", -1)}


def produce(job: Job) -> None:
    with closing(_new_producer(job)) as producer:
        for numbers in ROUNDS:
            if numbers.start:
                job.pause()
            futures = {number: producer.send(**job.record(number)) for number in numbers}
            for number, future in futures.items():
                try:
                    job.report("sent", number, future.get().offset)
                except KafkaError as error:
                    job.report("error", repr(error))


def transact(job: Job) -> None:
    with closing(_new_producer(job, transactional_id=job.name)) as producer:
        producer.init_transactions()
        for numbers in ROUNDS:
            if numbers.start:
                job.pause()
            while True:
                producer.begin_transaction()
                try:
                    for number in numbers:
                        producer.send(**job.record(number))
                    producer.commit_transaction()
                    break
                except KafkaError as error:
                    job.report("aborted", repr(error))
                producer.abort_transaction()  # raises a fatal error again
            job.report_commit(numbers)


def transform(job: Job) -> None:
    producer = _new_producer(job, transactional_id=job.name)
    with closing(producer), closing(_new_consumer(job)) as consumer:
        producer.init_transactions()
        while (offset := _next_offset(consumer)) < INPUTS_COUNT:
            producer.begin_transaction()
            try:
                for number in outputs_of(offset):
                    producer.send(**job.record(number))
                offsets = _offsets_after(job, offset)
                producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
                if not job.wants_abort():
                    producer.commit_transaction()
                    job.report_commit(outputs_of(offset))
                    continue
            except KafkaError as error:
                job.report("aborted", repr(error))

            producer.abort_transaction()  # raises a fatal error again
            for partition in consumer.assignment():
                consumer.seek(partition, offset)


def consume(job: Job) -> None:
    while True:
        with closing(_new_consumer(job)) as consumer:
            for _ in range(2):
                offset = _next_offset(consumer)
                if offset == INPUTS_COUNT:
                    return
                job.report("read", offset)

                try:
                    consumer.commit(_offsets_after(job, offset))
                    job.report("committed", offset)
                except KafkaError as error:
                    job.report("aborted", repr(error))


if __name__ == "__main__":
    serve(produce, transact, transform, consume)
