"""The controller's side of handovers. Broker 1 leads all partitions, and is stopping."""

from kbroker.controller.pure.planned_moves import PlannedMoves
from kbroker.controller.pure.planning import DEFAULT_RULES, elections
from kbroker.metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage, TopicImage


def image_of(partitions_count, broker_ids=(1, 2, 3)):
    brokers = {x: BrokerInfo(x, "host", x, None, 1, is_stopping=x == 1) for x in broker_ids}
    state = PartitionImage((1, 2, 3), 1, 4, (1, 2, 3), 7, 1, 9)
    topic = TopicImage("t", "id", dict.fromkeys(range(partitions_count), state), {})
    return MetadataImage("cluster", 2, brokers, {"t": topic})


def run_round(moves, image):
    """Return the leaders and ISRs that are written, and the request for broker 1."""
    moves.begin_round()
    changes = moves.admit(image, elections(image, 1), DEFAULT_RULES)
    return [(x.leader_id, x.isr) for x in changes], moves.take_requests(image.brokers).get(1)


def test_a_partition_moves_in_the_round_after_its_offer():
    moves, image = PlannedMoves(), image_of(1)
    written, request = run_round(moves, image)
    assert (written, request.partitions) == ([], (("t", 0, 4, 7),))
    assert run_round(moves, image) == ([], None)

    moves.on_answer(1, request.partitions)
    assert run_round(moves, image) == ([(2, (2, 3))], None)


def test_failures_do_not_wait_for_a_handover():
    moves = PlannedMoves()
    assert run_round(moves, image_of(1, (1, 2)))[0] == [(1, (1, 2))]
    assert run_round(moves, image_of(1, (2, 3)))[0] == [(2, (2, 3))]


def test_stuck_partitions_do_not_keep_the_others_out():
    moves, image, asked = PlannedMoves(), image_of(300), set()
    for _ in range(3):
        _, request = run_round(moves, image)
        assert (len(request.partitions), request.withdrawn) == (150, ())
        asked |= {leadership.partition for leadership in request.partitions}
        moves.on_answer(1, ())
    assert asked == set(range(300))
