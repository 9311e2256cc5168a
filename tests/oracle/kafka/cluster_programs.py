"""The programs for three brokers: random ones for each state, and stories between the states."""

from collections.abc import Callable
from typing import NamedTuple

from . import cluster_stories as stories
from .draft import WAIT_MS, WEIGHTS, Draft, assigned_topic
from .programs import CURRENT_VERSIONS, OUTAGE, Program, add_rebalance, set_up
from .servers import BROKER_ID, BROKER_IDS
from .steps import START, STOP, Step

LENGTH = 80
OMITTED = {"WriteTxnMarkers", "AlterPartitionReassignments"}
"""The first needs the coordinator's epoch. The second moves leaders; see `_add_move`."""
FOR_ONE_BROKER = {"Produce", "ListOffsets", "OffsetCommit", "OffsetFetch", "Heartbeat", "EndTxn"}
FOR_ONE_BROKER |= {"DescribeGroups", "DeleteGroups", "OffsetDelete", "ConsumerGroupDescribe"}
FOR_ONE_BROKER |= {"AddOffsetsToTxn", "AddPartitionsToTxn", "TxnOffsetCommit", "ListGroups"}
FOR_ONE_BROKER |= {"DescribeTransactions", "DescribeProducers", "OffsetForLeaderEpoch"}
"""APIs that sometimes go to a broker that is not the leader or the coordinator."""
DESCRIPTIONS = ["Metadata", "DescribeTopicPartitions", "DescribeCluster"]
FOR_ANY_BROKER = {*DESCRIPTIONS, "FindCoordinator", "CreateTopics", "DeleteTopics", "ElectLeaders"}
FOR_ANY_BROKER |= {"CreatePartitions", "ListPartitionReassignments", "DescribeLogDirs"}
ADMINISTRATION = ("replicas", "topics", "settings")
EVERYTHING = (*ADMINISTRATION, "groups", "transactions", "consumers")


class State(NamedTuple):
    name: str
    running: tuple[int, ...]
    story: Callable[[Draft], None]
    """Leads to this state from the previous one."""
    subjects: tuple[str, ...]
    members: tuple[int, ...] = BROKER_IDS


STATES = [
    State("one broker stopped", (1, 2), stories.first_group_and_transaction, EVERYTHING),
    State("healthy", (1, 2, 3), stories.return_of_a_broker, EVERYTHING),
    # Kafka's coordinators now answer only at a timeout, so the story has their requests.
    State("below min.insync.replicas", (1,), stories.loss_of_two_brokers, ADMINISTRATION),
    State("one broker unregistered", (1, 2), stories.removal_of_a_broker, EVERYTHING, (1, 2)),
]


def story_of(seed: int, state: State) -> Program:
    d = Draft(f"{seed} {state.name}", CURRENT_VERSIONS, is_secure=False)
    state.story(d)
    at = STATES.index(state)
    _add_context(d.steps, STATES[at - 1].running if at else BROKER_IDS)
    return Program(0, OUTAGE, False, d.steps)


def _add_context(steps: list[Step], running: tuple[int, ...]) -> None:
    """Give each step the facts that the rules of known differences need."""
    stopped, moved = frozenset(BROKER_IDS).difference(running), frozenset()
    for step in steps:
        if step.api in (STOP, START):
            stopped ^= {step.broker_id}
        elif step.api == "AlterPartitionReassignments":
            moved |= {each["name"] for each in step.fields["topics"]}
        step.stopped_ids, step.moved_topics = stopped, moved


def cluster_program(seed: int, number: int, state: State) -> Program:
    # Older versions of Metadata always create topics, whose leaders are random.
    versions = CURRENT_VERSIONS | {"Metadata": CURRENT_VERSIONS["Metadata"][4:]}
    d = Draft(f"{seed} {number} {state.name}", versions, is_secure=False)
    d.subject = state.subjects[number % len(state.subjects)]
    if d.subject == "replicas":
        d.create({name: {} for name in d.topics})
        for _ in range(LENGTH // 8):
            _add_move(d, state)
    else:
        set_up(d)
        omitted = OMITTED | ({"OffsetCommit"} if len(state.running) == 1 else set())
        weights = {api: each for api, each in WEIGHTS[d.subject].items() if api not in omitted}
        for api in d.choices(list(weights), list(weights.values()), k=LENGTH):
            d.add_random(api)
            if api == "JoinGroup" and d.chance(0.4):
                add_rebalance(d)
    for step in d.steps:
        _remove_chance(d, step, state)
        if step.api in FOR_ANY_BROKER or (step.api in FOR_ONE_BROKER and d.chance(0.1)):
            step.broker_id = d.choice(state.running)
    _add_context(d.steps, state.running)
    return Program(number, d.subject, False, d.steps)


def _add_move(d: Draft, state: State) -> None:
    """Change the replicas or the leader of a partition, and describe the result."""
    name = d.choice(list(d.topics))
    replicas = d.some(BROKER_IDS) + d.mostly([], [7], [BROKER_ID])
    match d.pick("move", "move", "move", "elect", "elect", "create", "grow"):
        case "move":
            if state.running != state.members:  # only a story replaces a move that waits
                entry = {"partition_index": 0, "replicas": None}
                d.add(
                    "AlterPartitionReassignments",
                    {"topics": [{"name": name, "partitions": [entry]}]},
                )
            entry = {"partition_index": 0, "replicas": d.pick(replicas, replicas, replicas, None)}
            fields = {"topics": [{"name": name, "partitions": [entry]}]}
            fields["allow_replication_factor_change"] = d.chance(0.7)
            d.add("AlterPartitionReassignments", fields)
            d.add("ListPartitionReassignments", {"topics": None})
        case "elect":
            d.add_random("ElectLeaders")
        case "create":
            d.add("DeleteTopics", {"topic_names": [name], "timeout_ms": WAIT_MS}, 5)
            topics = [assigned_topic(name, [replicas])]
            d.add("CreateTopics", {"topics": topics, "timeout_ms": WAIT_MS})
        case "grow":
            entry = {"name": name, "count": d.pick(2, 3), "assignments": [{"broker_ids": replicas}]}
            d.add("CreatePartitions", {"topics": [entry], "timeout_ms": WAIT_MS})
    d.look_up(d.topics)
    d.add_random(d.choice(DESCRIPTIONS))


def _remove_chance(d: Draft, step: Step, state: State) -> None:
    """Change a request whose effect depends on random placement, timing or other programs."""
    fields = step.fields
    match step.api:
        case "Metadata":
            fields["allow_auto_topic_creation"] = False
        case "Produce":
            fields["acks"] = -1
        case "ElectLeaders" if fields["topic_partitions"] is None:
            fields["topic_partitions"] = []
        case "CreatePartitions" if any(each["assignments"] is None for each in fields["topics"]):
            fields["validate_only"] = True
        case "CreateTopics":
            for topic in fields["topics"]:
                if "assignments" in topic:
                    continue
                if fields.get("validate_only"):
                    topic["replication_factor"] = d.pick(-1, 1, 2, 3, 3, 4)
                else:
                    replicas = [state.members] * max(topic["num_partitions"], 1)
                    topic.update(assigned_topic(topic["name"], replicas), configs=topic["configs"])
