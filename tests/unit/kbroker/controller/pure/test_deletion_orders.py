"""The decisions to delete a log, as tables."""

import pytest

from kbroker.controller.pure.deletion_orders import (
    UnassignedLog,
    carried_out,
    deletion_refusal,
    fate_of,
    name_prefix,
    order_of,
)
from kbroker.metadata.metadata_image import EMPTY_IMAGE, DeletionOrder, PartitionImage, TopicImage

ID, OTHER_ID = "A" * 22, "B-_" + "B" * 19
LOG = UnassignedLog(ID, 1, "here", has_records=True, start_offset=10, last_epoch=4)
STATE = PartitionImage((2,), 2, 5, (2,), 0, 0, 0)
DELETION, MOVE = DeletionOrder(ID), DeletionOrder(ID, 1, 5, "here")
TOPIC = TopicImage("t", ID, {0: STATE, 1: STATE}, {})

FATES = {
    # name: changes of the log, changes of the state, orders, fate
    "a removed znode": ({}, None, [], "KEEP_UNASSIGNED"),
    "a mixed-up volume": ({}, {}, [], "KEEP_UNASSIGNED"),
    "no records": ({"has_records": False}, None, [], "DELETE_EMPTY"),
    "a deleted topic": ({}, None, [MOVE, DELETION], "DELETE_WITH_TOPIC"),
    "another deleted topic": ({}, None, [DeletionOrder(OTHER_ID)], "KEEP_UNASSIGNED"),
    "an unknown topic id": ({"topic_id": None}, None, [DELETION], "KEEP_UNASSIGNED"),
    "a move": ({}, {}, [MOVE], "DELETE_AFTER_MOVE"),
    "a move of partition 0": (
        {"partition": 0},
        {},
        [MOVE._replace(partition=0)],
        "DELETE_AFTER_MOVE",
    ),
    "a move of another topic": ({}, {}, [MOVE._replace(topic_id=OTHER_ID)], "KEEP_UNASSIGNED"),
    "a move of an earlier partition": ({}, {}, [MOVE._replace(partition=0)], "KEEP_UNASSIGNED"),
    "a move of a later partition": ({}, {}, [MOVE._replace(partition=2)], "KEEP_UNASSIGNED"),
    "a move from another directory": ({"directory_id": "there"}, {}, [MOVE], "KEEP_UNASSIGNED"),
    "a log without a label": ({"directory_id": ""}, {}, [MOVE], "KEEP_UNASSIGNED"),
    "records since the move": ({"last_epoch": 5}, {}, [MOVE], "KEEP_UNASSIGNED"),
    "records long after the move": ({"last_epoch": 6}, {}, [MOVE], "KEEP_UNASSIGNED"),
    "an old log": ({"last_epoch": 1}, {}, [MOVE], "DELETE_AFTER_MOVE"),
    "a move, then a removed znode": ({}, None, [MOVE], "KEEP_UNASSIGNED"),
    "a missed unclean election": ({}, {"unclean_epoch": 5}, [MOVE], "KEEP_DROPPED"),
    "a known unclean election": ({}, {"unclean_epoch": 4}, [MOVE], "DELETE_AFTER_MOVE"),
    "a start that others lost": ({}, {"lost_below": 11}, [MOVE], "KEEP_DROPPED"),
    "a start that all lost": ({}, {"lost_below": 10}, [MOVE], "DELETE_AFTER_MOVE"),
    "a refused truncation": ({"is_disputed": True}, {}, [MOVE], "KEEP_DROPPED"),
    "nothing to dispute": (
        {"is_disputed": True, "has_records": False},
        {},
        [MOVE],
        "DELETE_AFTER_MOVE",
    ),
}


@pytest.mark.parametrize("name", FATES)
def test_the_fate_of_a_log(name):
    log, state, orders, expected = FATES[name]
    state = None if state is None else STATE._replace(**state)
    rules = {"are_orders_recorded": True, "is_metadata_older": False}
    assert fate_of(LOG._replace(**log), state, orders, **rules).name == expected


@pytest.mark.parametrize(
    ("orders", "is_recorded", "is_older", "expected"),
    [
        ([], False, False, "KEEP_STRAY"),
        ([], False, True, "KEEP_UNASSIGNED"),
        ([], True, True, "KEEP_UNASSIGNED"),
        ([MOVE], False, False, "DELETE_AFTER_MOVE"),
        ([MOVE], True, True, "KEEP_UNASSIGNED"),
        ([DELETION], False, True, "DELETE_WITH_TOPIC"),
    ],
)
def test_an_upgrade_or_a_restored_zkserver(orders, is_recorded, is_older, expected):
    fate = fate_of(LOG, STATE, orders, are_orders_recorded=is_recorded, is_metadata_older=is_older)
    assert fate.name == expected


@pytest.mark.parametrize(
    ("order", "is_done"),
    [
        (DELETION, False),
        (DeletionOrder(OTHER_ID), True),
        (MOVE, True),
        (MOVE._replace(leader_epoch=4), True),
        (MOVE._replace(leader_epoch=6), False),
        (MOVE._replace(partition=2), False),
    ],
)
def test_an_order_waits_for_the_image_that_it_belongs_to(order, is_done):
    assert carried_out([order], EMPTY_IMAGE._replace(topics={"t": TOPIC})) == [order] * is_done


@pytest.mark.parametrize(
    ("requested_id", "topic", "is_enabled", "refusal"),
    [
        (None, TOPIC, True, None),
        (None, TOPIC, False, "delete.topic.enable"),
        ("".join(ID), TOPIC, False, None),
        (ID, None, False, None),
        (OTHER_ID, TOPIC, True, "a different id"),
        ("0" * 22, TOPIC, True, "a different id"),
    ],
)
def test_a_request_in_zkserver_to_delete_a_topic(requested_id, topic, is_enabled, refusal):
    found = deletion_refusal(requested_id, topic, is_enabled=is_enabled)
    assert found is None if refusal is None else refusal in found


def test_the_name_of_its_znode_is_the_order():
    assert name_prefix(MOVE) == f"move.{ID}.1.5.here."
    for order in (DeletionOrder(OTHER_ID), MOVE, MOVE._replace(partition=0)):
        assert order_of(f"{name_prefix(order)}0000000007") == order
    for name in ("", "topic.short.1", f"topic.{ID}.", f"move.{ID}.1.5..1", f"move.{ID}.-1.5.x.1"):
        assert order_of(name) is None
