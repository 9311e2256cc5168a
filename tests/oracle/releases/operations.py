"""Operations of confluent-kafka that depend on the release of the broker."""

from concurrent.futures import Future
from contextlib import closing

import confluent_kafka as kafka
from confluent_kafka import admin

from tests.harness.waits import poll

NAME = "operations"
SECONDS = 30


def _result(futures: dict[object, Future]) -> object:
    (future,) = futures.values()
    return future.result(SECONDS)


def _consume(settings: dict, kind: type, own: dict) -> None:
    producer, errors = kafka.Producer(settings), []

    def has_record() -> bool:
        producer.produce(NAME, b"tea")
        producer.flush(SECONDS)
        found = consumer.poll(0.5)
        records = [found] if isinstance(found, kafka.Message) else list(found or ())
        failures = [x.error() for x in records if x.error()] + [x for x in errors if x.fatal()]
        if failures:
            raise kafka.KafkaException(failures[0])
        return bool(records)

    with closing(kind(settings | own | {"error_cb": errors.append})) as consumer:
        consumer.subscribe([NAME])
        poll(has_record, 20)  # librdkafka waits forever for an API that the broker lacks


def _transact(settings: dict) -> None:
    producer = kafka.Producer(settings | {"transactional.id": NAME})
    producer.init_transactions(SECONDS)
    producer.begin_transaction()
    producer.produce(NAME, b"tea")
    producer.commit_transaction(SECONDS)


def verdicts_of(port: int) -> dict[str, str]:
    """Return `works` or the name of the error for each operation."""
    settings = {"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0}
    client = admin.AdminClient(settings)

    def alter(kind: str, name: str, value: str) -> None:
        entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
        resource = admin.ConfigResource(kind, NAME, incremental_configs=[entry])
        _result(client.incremental_alter_configs([resource]))

    def topic_id() -> None:
        topic = _result(client.describe_topics(kafka.TopicCollection([NAME])))
        assert topic.topic_id.get_most_significant_bits()

    def groups_by_type() -> None:
        found = client.list_consumer_groups(types={kafka.ConsumerGroupType.CLASSIC}).result(SECONDS)
        if found.errors:
            raise kafka.KafkaException(found.errors[0])

    def below_min_isr() -> None:
        topic = admin.NewTopic("one-replica", 1, 1, config={"min.insync.replicas": "2"})
        _result(client.create_topics([topic]))
        producer, errors = kafka.Producer(settings | {"acks": "all", "retries": 5}), []
        producer.produce(topic.topic, b"tea", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(SECONDS) == 0
        if errors[0]:
            raise kafka.KafkaException(errors[0])

    newest = {kafka.TopicPartition(NAME, 0): admin.OffsetSpec.max_timestamp()}
    new_protocol = {"group.id": "new", "group.protocol": "consumer"}
    operations = {
        "create a topic": lambda: _result(client.create_topics([admin.NewTopic(NAME, 1)])),
        "classic group": lambda: _consume(settings, kafka.Consumer, {"group.id": "classic"}),
        "transaction": lambda: _transact(settings),
        "fewer replicas than min.insync.replicas": below_min_isr,
        "topic id": topic_id,
        "offset of the largest timestamp": lambda: _result(client.list_offsets(newest)),
        "consumer protocol": lambda: _consume(settings, kafka.Consumer, new_protocol),
        "share group": lambda: _consume(settings, kafka.ShareConsumer, {"group.id": "share"}),
        "groups by type": groups_by_type,
        "group setting": lambda: alter("group", "consumer.session.timeout.ms", "50000"),
        "zstd level": lambda: alter("topic", "compression.zstd.level", "5"),
        "timestamp limit": lambda: alter("topic", "message.timestamp.after.max.ms", "5000000"),
    }
    verdicts = {}
    for name, operation in operations.items():
        try:
            operation()
            verdicts[name] = "works"
        except kafka.KafkaException as error:
            verdicts[name] = error.args[0].name()
        except (TimeoutError, AssertionError) as error:
            verdicts[name] = type(error).__name__
    return verdicts
