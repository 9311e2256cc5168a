"""Examples of the messages of share groups."""

from duolog_protocol.broker import share_messages as m

ID = "q1Sh-9_ISia_zwGINzRvyQ"
BATCHES = (m.PartitionAcknowledgements(0, (m.AcknowledgementBatch(3, 4, (1, 2)),)),)
ACKNOWLEDGED = (m.TopicAcknowledgements(ID, BATCHES),)
FETCHED = m.FetchedPartition(0, records=b"batch", acquired=(m.AcquiredRecords(5, 9, 1),))
MOVED = m.AcknowledgedPartition(0, 6, "moved", m.CurrentLeader(2, 7))
ASSIGNED = m.DescribedShareAssignment((m.DescribedShareTopic(ID, "jobs", (0, 1)),))
MEMBER = m.DescribedShareMember("a", None, 2, "worker", "/127.0.0.1", ("jobs",), ASSIGNED)
OFFSETS = m.TopicShareOffsets("jobs", ID, (m.ShareOffset(0, 5, 1, 20),))
PROGRESS = m.ShareProgress(3, (m.StoredRange(2, 1, False), m.StoredRange(4, 0, True)))
FIELDS = {
    m.SHARE_GROUP_HEARTBEAT: (
        ["workers", "a", 0, None, ("jobs",)],
        [0, None, "a", 2, 5000, m.ShareAssignment((m.AssignedTopic(ID, (0, 1)),))],
    ),
    m.SHARE_GROUP_DESCRIBE: (
        [("workers",)],
        [(m.DescribedShareGroup(0, None, "workers", "Stable", 2, 2, "simple", (MEMBER,)),)],
    ),
    m.SHARE_FETCH: (
        ["workers", "a", 1, 500, 1, 4096, 500, 500, 0, False, ACKNOWLEDGED, ()],
        [0, None, 30_000, (m.FetchedTopic(ID, (FETCHED,)),)],
    ),
    m.SHARE_ACKNOWLEDGE: (
        ["workers", "a", 2, False, ACKNOWLEDGED],
        [0, None, 1, (m.AcknowledgedTopic(ID, (MOVED,)),), (m.LeaderEndpoint(2, "b", 9092, None),)],
    ),
    m.DESCRIBE_SHARE_GROUP_OFFSETS: (
        [(m.WantedShareOffsets("workers", (m.WantedShareTopic("jobs", (0,)),)),)],
        [(m.GroupShareOffsets("workers", (OFFSETS,)),)],
    ),
    m.ALTER_SHARE_GROUP_OFFSETS: (
        ["workers", (m.NewStarts("jobs", (m.NewStart(0, 7),)),)],
        [0, None, (m.AlteredTopic("jobs", ID, (m.AlteredPartition(0),)),)],
    ),
    m.DELETE_SHARE_GROUP_OFFSETS: (
        ["workers", (m.NamedTopic("jobs"),)],
        [0, None, (m.ForgottenTopic("jobs", ID),)],
    ),
    m.STORE_SHARE_STATE: (["workers", ID, 0, 1, 0, 0, m.ShareProgress(0)], [0, 77, PROGRESS]),
}
SHARE_REQUESTS = {api.key: [api.request.cls(*each[0])] for api, each in FIELDS.items()}
SHARE_RESPONSES = {api.key: [api.response.cls(*each[1])] for api, each in FIELDS.items()}
SHARE_REQUESTS[m.STORE_SHARE_STATE.key].append(
    m.StoreShareStateRequest(
        "workers", ID, 0, 1, 0, 0, m.ShareProgress(0), (m.LeaderEpochStart(1, 5),)
    )
)
