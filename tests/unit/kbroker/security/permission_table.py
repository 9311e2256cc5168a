"""The permissions that each form of each request needs, and the requests that test them.

The table states Kafka's rules, and duolog's own for the APIs that Kafka lacks. Never derive it from
the declarations: a wrong declaration would then pass.

The requests name the topic "x", the group "g" and the transactional id "id".
"""

from typing import Any, NamedTuple

from aiokafka.record.default_records import DefaultRecordBatchBuilder

from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.broker.share_messages import ShareProgress
from duolog_protocol.kafka.codec import KafkaCodec
from duolog_protocol.kafka.layouts import KAFKA_APIS
from duolog_protocol.kafka.wire import topic_id_bytes
from tests.unit.protocol.kafka.oracle import MESSAGES, Codec

from .support import VALUES, body_of

APIS = {api.name: api for api in ALL_APIS.values()}
OPEN = {"ApiVersions", "SaslHandshake", "SaslAuthenticate"}
BROKER = "CLUSTER_ACTION CLUSTER"
WRITE_ID = "WRITE TRANSACTIONAL_ID id"
DESCRIBE_ID = "DESCRIBE TRANSACTIONAL_ID id"


class Form:
    """One form of a request, with the values that distinguish it, by Kafka's field names.

    In `needs`, "a, b or c" means that either a and b together are enough, or c alone. `native` has
    the fields of a request that Kafka lacks. If `shows` is given, a client without the permission
    gets no error, but a response without that value.
    """

    def __init__(self, name, needs, *, since=0, last=99, native=None, shows=None, **values):
        self.api, self.needs, self.values = APIS[name], needs, values
        self.versions, self.native, self.shows = range(since, last + 1), native, shows
        self.alternatives = [each.split(", ") for each in needs.split(" or ")]

    def __repr__(self):
        return f"{self.api.name} {list(self.values)}"


def each_of(names, needs, **options):
    return [Form(name, needs, **options) for name in names.split()]


def transactional_batch():
    builder = DefaultRecordBatchBuilder(2, 0, 1, 7, 0, 0, 1000)
    builder.append(0, None, None, b"", [])
    return bytes(builder.build())


def settings_forms(name, operation):
    return [
        Form(name, f"{operation} TOPIC x"),
        Form(name, f"{operation} CLUSTER", ResourceType=4),  # a broker
        Form(name, f"{operation} CLUSTER", ResourceType=8),  # its loggers
        Form(name, f"{operation} CLUSTER", ResourceType=16),  # client metrics
        Form(name, f"{operation} GROUP g", ResourceType=32, ResourceName="g"),
    ]


TABLE = [
    # records
    Form("Produce", "WRITE TOPIC x"),
    Form("Produce", f"{WRITE_ID}, WRITE TOPIC x", since=3, Records=transactional_batch()),
    *each_of("Fetch DescribeProducers", "READ TOPIC x"),
    Form("Fetch", BROKER, ReplicaId=0),
    Form("Fetch", BROKER, ReplicaId=2),
    Form("ListOffsets", "DESCRIBE TOPIC x"),
    Form("OffsetForLeaderEpoch", f"DESCRIBE TOPIC x or {BROKER}"),
    Form("DeleteRecords", "DELETE TOPIC x"),
    # topics and settings
    Form("Metadata", "DESCRIBE TOPIC x", TopicId=bytes(16)),
    Form("Metadata", "DESCRIBE TOPIC x", since=12, Name=None),
    Form("Metadata", "DESCRIBE TOPIC x", since=1, shows="x", Topics=None),
    Form("Metadata", "DESCRIBE TOPIC x", last=0, shows="x", Topics=[]),
    Form(
        "Metadata",
        "DESCRIBE TOPIC new, CREATE TOPIC new or DESCRIBE TOPIC new, CREATE CLUSTER",
        Name="new",
        TopicId=bytes(16),
        AllowAutoTopicCreation=True,
    ),
    Form("DescribeTopicPartitions", "DESCRIBE TOPIC x"),
    Form("DescribeTopicPartitions", "DESCRIBE TOPIC x", shows="x", Topics=[]),
    Form("CreateTopics", "CREATE TOPIC x or CREATE CLUSTER"),
    Form("CreateTopics", "CREATE TOPIC x or CREATE CLUSTER", validateOnly=True),
    Form("CreatePartitions", "ALTER TOPIC x"),
    Form("CreatePartitions", "ALTER TOPIC x", ValidateOnly=True),
    Form("DescribeConfigs", "DESCRIBE_CONFIGS TOPIC x", native=[("x",)]),
    *settings_forms("DescribeResources", "DESCRIBE_CONFIGS"),
    *settings_forms("AlterConfigs", "ALTER_CONFIGS"),
    # groups
    Form("FindCoordinator", "DESCRIBE GROUP g", Key="g", CoordinatorKeys=["g"]),
    Form("ListGroups", "DESCRIBE GROUP g or DESCRIBE CLUSTER", shows="g"),
    Form("DescribeGroups", "DESCRIBE GROUP g", Groups=["g"]),
    *each_of("ConsumerGroupDescribe ShareGroupDescribe", "DESCRIBE GROUP g"),
    Form("DescribeRebalance", "DESCRIBE GROUP g", native=["g"]),
    Form("DescribeActivity", "DESCRIBE GROUP g", native=[("g",), True], shows="g"),
    Form("DescribeActivity", "DESCRIBE GROUP g", native=[()], shows="g"),
    *each_of("OffsetFetch DescribeShareGroupOffsets", "DESCRIBE GROUP g, DESCRIBE TOPIC x"),
    Form("OffsetFetch", "DESCRIBE GROUP g", since=2, Topics=None),
    Form("DescribeShareGroupOffsets", "DESCRIBE GROUP g", Topics=None),
    *each_of("JoinGroup SyncGroup Heartbeat LeaveGroup", "READ GROUP g"),
    *each_of("ConsumerGroupHeartbeat ShareGroupHeartbeat", "READ GROUP g, DESCRIBE TOPIC x"),
    *each_of("OffsetCommit ShareFetch", "READ GROUP g, READ TOPIC x"),
    Form("ShareAcknowledge", "READ GROUP g, READ TOPIC x", ShareSessionEpoch=1),
    Form("AlterShareGroupOffsets", "READ GROUP share, READ TOPIC x", GroupId="share"),
    Form("DeleteShareGroupOffsets", "DELETE GROUP share, READ TOPIC x", GroupId="share"),
    Form("OffsetDelete", "DELETE GROUP g, READ TOPIC x"),
    # transactions
    Form("FindCoordinator", DESCRIBE_ID, since=1, KeyType=1, Key="id", CoordinatorKeys=["id"]),
    Form("DescribeTransactions", DESCRIBE_ID),
    Form("ListTransactions", DESCRIBE_ID, shows="id"),
    *each_of("InitProducerId EndTxn", WRITE_ID),
    Form("InitProducerId", "IDEMPOTENT_WRITE CLUSTER or WRITE TOPIC *", TransactionalId=None),
    Form("AddPartitionsToTxn", f"{WRITE_ID}, WRITE TOPIC x", last=3),
    Form("AddPartitionsToTxn", BROKER, since=4, VerifyOnly=True),
    Form("AddPartitionsToTxn", BROKER, since=4, native=[[("id", 0, 0, False, ())] * 2]),
    Form("AddOffsetsToTxn", f"{WRITE_ID}, READ GROUP g"),
    Form("TxnOffsetCommit", f"{WRITE_ID}, READ GROUP g, READ TOPIC x"),
    Form("WriteTxnMarkers", f"{BROKER} or ALTER CLUSTER"),
    # the cluster
    *each_of("DescribeAcls DescribeUserScramCredentials DescribeQuorum", "DESCRIBE CLUSTER"),
    Form("ListPartitionReassignments", "DESCRIBE CLUSTER"),
    Form("DescribeLogDirs", "DESCRIBE CLUSTER", shows="x"),
    Form("DescribeLogDirs", "DESCRIBE CLUSTER", shows="x", Topics=None),
    Form("DescribeCluster", ""),
    Form("DescribeProblems", "DESCRIBE CLUSTER", native=[]),
    Form("ListSetAside", "DESCRIBE CLUSTER", native=["x"]),
    Form("ReadSetAside", "ALTER CLUSTER", native=["x", 0, 0]),
    Form("DeleteSetAside", "ALTER CLUSTER", native=["x"]),
    *each_of("ElectLeaders AlterPartitionReassignments AlterReplicaLogDirs", "ALTER CLUSTER"),
    *each_of("CreateAcls DeleteAcls AlterUserScramCredentials", "ALTER CLUSTER"),
    *each_of("UnregisterBroker UpdateFeatures", "ALTER CLUSTER"),
    Form("ListConfigResources", "DESCRIBE_CONFIGS CLUSTER", ResourceTypes=[]),
    Form("DescribeClientQuotas", "DESCRIBE_CONFIGS CLUSTER"),
    Form("AlterClientQuotas", "ALTER_CONFIGS CLUSTER"),
    Form("Forward", BROKER, native=[20, 1000]),
    Form("ReadReplica", BROKER, native=["x", "x", 0, 0]),
    Form("ReportCompaction", BROKER, native=[1, 1, ()]),
    Form("PrepareHandover", BROKER, native=[(), ()]),
    Form("StoreShareState", BROKER, native=["g", "x", 0, 0, 1, 0, ShareProgress(0)]),
    # These come last, because they delete what the others use.
    Form("DeleteGroups", "DELETE GROUP g", GroupsNames=["g"]),
    Form("DeleteTopics", "DESCRIBE TOPIC x, DELETE TOPIC x or DELETE CLUSTER", TopicId=bytes(16)),
    Form("DeleteTopics", "DESCRIBE TOPIC x, DELETE TOPIC x or DELETE CLUSTER", since=6, Name=None),
]

_USUAL = VALUES | {
    "GroupId": "g",
    "GroupIds": ["g"],
    "MemberId": "m",
    "GroupInstanceId": None,
    "RackId": "rack",
    "TransactionalId": "id",
    "TransactionalIds": ["id"],
    "V3AndBelowTransactionalId": "id",
    "Cursor": None,
    "ResponsePartitionLimit": 100,
    "IncludeAuthorizedOperations": True,
    "IncludeTopicAuthorizedOperations": True,
}
_CODEC = KafkaCodec(ALL_APIS, lambda _id: "x")


class Request(NamedTuple):
    key: int | None
    """Kafka's API key; None for the native protocol."""
    version: int
    body: Any


def requests_of(form, topic_id=""):
    """Return a request for each of Kafka's versions that has the form, and then a native one."""
    values = _USUAL | {"TopicId": topic_id_bytes(topic_id)} | form.values
    found = [
        Request(layout.key, version, body_of(MESSAGES[layout.key]["request"], version, values))
        for layout in KAFKA_APIS.values()
        if layout.native_key == form.api.key
        for version in range(layout.min_version, layout.max_version + 1)
        if version in form.versions
    ]
    if form.native is None:
        key, version, body = found[-1]
        frame = Codec(key, version).request(1, "test", body)
        native = _CODEC.read((frame, 0, len(frame))).message
    else:
        native = form.api.request.cls(*form.native)
    return [*found, Request(None, form.api.max_version, native)]
