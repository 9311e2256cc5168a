"""Successive readings of a cluster: which ones count, and what the timeline and health say."""

from duolog.brokers.pure.cluster_metadata import PartitionInfo, TopicInfo
from duolog.values import BrokerDescription, ClusterDescription, PartitionDescription
from duolog_cluster.operations.health.availability import Partition
from duolog_cluster.operations.health.state import ClusterState
from duolog_cluster.operations.layouts import LatestLayout
from duolog_cluster.operations.samples import NO_BROKER_CONTROLS, Layout
from duolog_console.timeline import BrokerHistory, Contact, EnsembleHistory, Reading, Timeline

ALL = (1, 2, 3)
ROLES = {"L": "leader", "F": "follower", "-": "not serving", "x": "unreachable", "?": "unreachable"}


def layout(*, live=ALL, controller=1, leader=1, epoch=0, isr=ALL, topics="t"):
    brokers = tuple(BrokerDescription(n, "127.0.0.1", n, None) for n in live)
    partitions = {0: PartitionInfo(0, leader, epoch, ALL, isr, (), 0)}
    described = {name: TopicInfo(name, f"id-{name}", False, 0, partitions) for name in topics}
    return Layout(ClusterDescription("c", controller, brokers), described)


def test_a_lagging_broker_cannot_delete_a_new_topic():
    for controller in (1, NO_BROKER_CONTROLS):
        latest = LatestLayout()
        assert latest.offer(layout(controller=controller, topics="tu"), 1, now=0)
        assert not latest.offer(layout(controller=controller), 2, now=1)
        assert list(latest.layout.topics) == ["t", "u"]
        assert latest.offer(layout(controller=controller), 1, now=2)


def test_a_new_controller_replaces_one_that_has_not_noticed():
    for epoch in (0, 1):
        latest = LatestLayout()
        assert latest.offer(layout(), 1, now=0)
        assert not latest.is_settling
        assert latest.offer(layout(live=(2, 3), controller=2, epoch=epoch), 2, now=1)
        assert latest.is_settling
        assert not latest.offer(layout(), 1, now=2)


def test_a_restored_cluster_is_believed_after_some_seconds():
    latest = LatestLayout()
    latest.offer(layout(epoch=9), 1, now=0)
    assert [latest.offer(layout(), 1, now) for now in (60, 64, 65)] == [False, False, True]


def test_a_partition_without_a_leader_gets_time_for_its_election():
    latest = LatestLayout()
    latest.offer(layout(), 1, now=0)
    for now, is_settling in (60, True), (69, True), (70, False):
        latest.offer(layout(leader=-1), 1, now)
        assert latest.is_settling == is_settling


def test_the_broker_that_most_bad_links_share_is_named_whatever_the_reports_say():
    def warnings(*links):
        return list(ClusterState(layout().cluster, [], {}, bad_links=links).warnings())

    (warning,) = warnings((1, 2), (3, 2), (2, 1))
    assert warning.startswith("broker 2 is at one end of 3 of the 3 ")
    assert warnings((1, 2), (2, 1)) == []


def test_only_a_settled_cluster_suggests_an_unclean_election():
    offline = Partition("t-0", PartitionDescription(0, -1, 0, ALL, ALL, ()), 2)
    settled = ClusterState(layout().cluster, [offline], {})

    def suggests(**changes):
        return "--unclean" in " ".join(settled._replace(**changes).problems())

    assert suggests()
    assert not suggests(errors={1: "timed out"}, silent_ids={1})
    assert suggests(errors={1: "has no space left"})
    assert not suggests(cluster=layout(controller=-1).cluster)
    assert not suggests(cluster=layout(live=(1, 2)).cluster)
    assert not suggests(is_settling=True)


def told(history_class, states):
    """Return the entries, oldest first, for states that are read every 300 ms."""
    timeline = Timeline()
    history = history_class(timeline)
    for at, state in enumerate(states):
        if type(state) is tuple:
            history.note_contact(*state, at * 300)
        else:
            history.note(state, Reading(at * 300, at * 300))
    return [entry["text"] for entry in reversed(timeline.entries)]


def test_the_failover_of_a_killed_controller_is_one_entry():
    states = [
        layout(),
        layout(live=(2, 3), controller=-1, leader=-1),
        layout(live=(2, 3), controller=3, leader=2, isr=(2, 3)),
        layout(controller=3, leader=2, isr=(2, 3)),
        layout(controller=3, leader=2),
        layout(controller=3),
    ]
    assert told(BrokerHistory, states[:2]) == [
        "Broker 1 left the cluster. No broker leads partition t-0"
    ]
    states.insert(3, (1, Contact.REFUSES))
    assert told(BrokerHistory, states) == [
        "Broker 1 went down. Broker 2 now leads partition t-0, at most 0.6 s after the cluster "
        "noticed. Broker 3 became the controller",
        "Broker 1 joined",
        "Broker 1 is in sync in partition t-0",
        "Broker 1 now leads partition t-0",
    ]


def test_a_broker_that_hands_over_before_it_leaves_has_one_entry():
    states = [layout(leader=3), layout(isr=(1, 2)), layout(live=(1, 2), isr=(1, 2))]
    states.append((3, Contact.REFUSES))
    (entry,) = told(BrokerHistory, states)
    assert entry.startswith("Broker 3 went down. Broker 1 now leads partition t-0, at most 0.3 s")

    states[2:2] = [layout(isr=(1, 2)) for _ in range(200)]  # it stays for a minute
    assert told(BrokerHistory, states) == [entry.replace("went", "stepped"), "Broker 3 went down"]


def ensemble_entries(*readings):
    """Each reading has the roles of three servers and the epoch, as in FFL1."""

    def server(number, letter, epoch):
        state = {"role": ROLES[letter], "serves": letter in "LF", "epoch": int(epoch)}
        return {
            "name": f"zkserver {number}",
            "address": str(number),
            "isVoter": True,
            "hasExited": letter == "x",
            **state,
        }

    states = [[server(n, text[n - 1], text[3]) for n in ALL] for text in readings]
    return told(EnsembleHistory, states)


def test_an_election_is_one_entry():
    assert ensemble_entries("FFL1", "--x1", "-Lx2", "FLx2", "FL-2", "FLF2") == [
        "zkserver 3 went down. zkserver 2 now leads in epoch 2, at most 0.6 s later",
        "zkserver 3 is now follower",
    ]


def test_other_changes_of_an_ensemble_are_no_election():
    assert ensemble_entries("FFL1", "xFL1", "xx-1") == [
        "zkserver 1 went down",
        "zkserver 3 lost its majority. No zkserver is known to lead",
        "zkserver 2 went down",
    ]
    assert ensemble_entries("FFL1", "-FL1", "-FL1") == ["zkserver 1 is now not serving"]
    assert ensemble_entries("FFL1", "FF?1", "FFL1") == [
        "zkserver 3 did not answer for up to 0.6 s, but still leads"
    ]
