"""The order in which a session's partitions are served."""

from kbroker.shares.pure.sessions import Sessions

A, B, C = ("id", 0), ("id", 1), ("id", 2)


def test_only_a_delivery_changes_the_order_of_the_partitions():
    sessions = Sessions(1)
    session = sessions.open("g", "m")
    session.partitions.update(dict.fromkeys([A, B, C]))
    assert sessions.resume("g", "m", 1).in_turn() == [A, B, C]

    session.end_turn(B)
    session.end_turn(("forgotten", 0))
    assert session.in_turn() == [A, C, B]
