"""One interface for the admin clients of kafka-python 2 and 3."""

from typing import Any

import kafka
from harness import Absent
from kafka import TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient, NewTopic
from kafka.errors import for_code

IS_VERSION_3 = kafka.__version__.startswith("3.")


class Admin:
    """The calls that are equal in both versions."""

    def __init__(self, bootstrap_servers: str) -> None:
        self._client = KafkaAdminClient(bootstrap_servers=bootstrap_servers)

    def create_topic(self, name: str, partitions: int, configs: dict[str, str]) -> None:
        self._client.create_topics([NewTopic(name, partitions, 1, topic_configs=configs)])

    def topics(self) -> list[str]:
        return list(self._client.list_topics())

    def isr_sizes(self, topic: str) -> list[int]:
        """Sizes of the ISR of all partitions."""
        (found,) = self._client.describe_topics([topic])
        key = "isr_nodes" if IS_VERSION_3 else "isr"
        return [len(each[key]) for each in found["partitions"]]

    def delete_topic(self, topic: str) -> None:
        self._client.delete_topics([topic])

    def delete_records(self, partition: TopicPartition, offset: int) -> int:
        """Return the low watermark."""
        return int(self._client.delete_records({partition: offset})[partition]["low_watermark"])

    def brokers(self) -> tuple[int, list[int]]:
        """Return the id of the controller and those of all brokers."""
        found = self._client.describe_cluster()
        key = "broker_id" if IS_VERSION_3 else "node_id"
        return found["controller_id"], [each[key] for each in found["brokers"]]


class Admin2(Admin):
    """kafka-python 2."""

    def create_partitions(self, topic: str, count: int) -> None:
        self._client.create_partitions({topic: kafka.admin.NewPartitions(count)})

    def settings(self, kind: str, name: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResourceType[kind], name)
        (found,) = self._client.describe_configs([resource])
        return {entry[0]: entry[1] for entry in found.resources[0][4]}

    def alter_topic(self, topic: str, key: str, value: str) -> None:
        change = ConfigResource(ConfigResourceType.TOPIC, topic, {key: value})
        self._client.alter_configs([change])

    def groups(self) -> list[str]:
        return [each[0] for each in self._client.list_consumer_groups()]

    def describe_group(self, group: str) -> tuple[str, list[str]]:
        """Return the state and the client ids of the members."""
        (found,) = self._client.describe_consumer_groups([group])
        return found.state, [each.client_id for each in found.members]

    def offsets(self, group: str) -> dict[TopicPartition, int]:
        found = self._client.list_consumer_group_offsets(group)
        return {partition: each.offset for partition, each in found.items()}

    def alter_offset(self, group: str, partition: TopicPartition, offset: int) -> str:
        raise Absent("no such call")

    def delete_offset(self, group: str, partition: TopicPartition) -> str:
        raise Absent("no such call")

    def delete_group(self, group: str) -> str:
        """Return the name of the error."""
        return str(self._client.delete_consumer_groups([group])[0][1].__name__)

    def elect_leader(self, partition: TopicPartition) -> str:
        """Return the name of the error."""
        found = self._client.perform_leader_election(0, {partition.topic: [partition.partition]})
        return str(for_code(found.replication_election_results[0][1][0][1]).__name__)

    def partitions_in_log_dirs(self) -> list[tuple[str, int]]:
        found = self._client.describe_log_dirs()
        return [
            (name, one[0])
            for log_dir in found.log_dirs
            for name, some in log_dir[2]
            for one in some
        ]


class Admin3(Admin):
    """kafka-python 3."""

    def create_partitions(self, topic: str, count: int) -> None:
        self._client.create_partitions({topic: count})

    def settings(self, kind: str, name: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResourceType[kind], name)
        found = self._client.describe_configs([resource], config_filter="all")
        return {key: each["value"] for key, each in found[kind.lower()][name].items()}

    def alter_topic(self, topic: str, key: str, value: str) -> None:
        change = ConfigResource(ConfigResourceType.TOPIC, topic, {key: value})
        self._client.alter_configs([change])

    def groups(self) -> list[str]:
        return [each["group_id"] for each in self._client.list_groups()]

    def describe_group(self, group: str) -> tuple[str, list[str]]:
        """Return the state and the client ids of the members."""
        found = self._client.describe_groups([group])[group]
        return found["group_state"], [each["client_id"] for each in found["members"]]

    def offsets(self, group: str) -> dict[TopicPartition, int]:
        found = self._client.list_group_offsets(group)[group]
        return {partition: each.offset for partition, each in found.items()}

    def alter_offset(self, group: str, partition: TopicPartition, offset: int) -> str:
        """Return the name of the error."""
        wanted = {partition: kafka.OffsetAndMetadata(offset, "", -1)}
        return str(self._client.alter_group_offsets(group, wanted)[partition].__name__)

    def delete_offset(self, group: str, partition: TopicPartition) -> str:
        """Return the name of the error."""
        return str(self._client.delete_group_offsets(group, [partition])[partition].__name__)

    def delete_group(self, group: str) -> str:
        """Return the name of the error."""
        found = self._client.delete_groups([group])[group]
        return "NoError" if found == "OK" else str(found)

    def elect_leader(self, partition: TopicPartition) -> str:
        """Return the name of the error."""
        found = self._client.elect_leaders(0, {partition.topic: [partition.partition]})
        code = found.replica_election_results[0].partition_result[0].error_code
        return str(for_code(code).__name__)

    def partitions_in_log_dirs(self) -> list[tuple[str, int]]:
        return [
            (topic["name"], each["partition_index"])
            for node in self._client.describe_log_dirs()
            for log_dir in node["log_dirs"]
            for topic in log_dir["topics"]
            for each in topic["partitions"]
        ]


def new_admin(bootstrap_servers: str) -> Any:
    """Return the admin client for the installed version."""
    return (Admin3 if IS_VERSION_3 else Admin2)(bootstrap_servers)
