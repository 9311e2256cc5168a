"""Gives the native protocol the interface of the oracle's codec for Kafka's protocol."""

from duolog_protocol.apis import API_VERSIONS, ApiVersionsRequest
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.broker import group_messages as groups
from duolog_protocol.native.envelope import read_response
from duolog_protocol.native.framing import frame_at
from duolog_protocol.preamble import PREAMBLE

HELLO = PREAMBLE + b"".join(API_VERSIONS.encode_request(1, ApiVersionsRequest("test", "1"), 0))


def produce(body):
    listed = [
        kb.ProducePartition(topic["Name"], each["Index"], each["Records"])
        for topic in body["TopicData"]
        for each in topic["PartitionData"]
    ]
    return kb.ProduceRequest(body["TransactionalId"], body["Acks"], body["TimeoutMs"], listed)


def fetch(body):
    names = ("Partition", "CurrentLeaderEpoch", "FetchOffset")
    listed = [
        kb.FetchPartition(topic["Topic"], *map(each.get, names), -1, -1, each["PartitionMaxBytes"])
        for topic in body["Topics"]
        for each in topic["Partitions"]
    ]
    limits = map(body.get, ("MaxWaitMs", "MinBytes", "MaxBytes", "IsolationLevel"))
    session = body["SessionId"], body["SessionEpoch"]
    return kb.FetchRequest(body["ReplicaId"], -1, *limits, *session, body.get("RackId", ""), listed)


def commit(body):
    names = ("PartitionIndex", "CommittedOffset", "CommittedLeaderEpoch", "CommittedMetadata")
    listed = [
        groups.OffsetCommitPartition(topic["Name"], *[each.get(x, -1) for x in names])
        for topic in body["Topics"]
        for each in topic["Partitions"]
    ]
    member = body["GenerationIdOrMemberEpoch"], body["MemberId"], None
    return groups.OffsetCommitRequest(body["GroupId"], *member, -1, listed)


APIS = {0: (kb.PRODUCE, produce, 9), 1: (kb.FETCH, fetch, 11), 8: (groups.OFFSET_COMMIT, commit, 9)}


class NativeCodec:
    """Takes requests as Kafka's `version` of the API has them, or as native messages."""

    def __init__(self, key):
        self.api, self.convert, self.version = APIS[key]

    def request(self, correlation_id, _client_id, body):
        number = correlation_id % 2**31 + 1
        message = self.convert(body) if isinstance(body, dict) else body
        return b"".join(self.api.encode_request(number, message, self.api.max_version))[4:]

    def response(self, frame):
        header = read_response(frame_at(frame, 0, len(frame)))
        return header, {"ErrorCode": header.error_code, "SessionId": header.values[3]}
