"""Broker 1 is the controller, broker 2 is not registered, and the timeout is 100 ms."""

import pytest

from kbroker.controller.pure.absences import Absences
from kbroker.metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage, TopicImage

TOPIC = TopicImage("t", "id", {0: PartitionImage((1, 2), -1, 0, (2,), 0, 1, 99)}, {})
IMAGE = MetadataImage("c", 1, {1: BrokerInfo(1, "h", 1, None, 10)}, {"t": TOPIC})


def gone_at(absences, now_ms):
    absences.on_image(IMAGE, now_ms, 100)
    return absences.gone


def test_a_broker_is_gone_one_timeout_after_the_controller_first_missed_it():
    absences = Absences()
    assert not gone_at(absences, 500)
    assert not gone_at(absences, 599)
    assert absences.deadline_ms(100) == 600
    assert gone_at(absences, 600) == {2}
    assert absences.deadline_ms(100) is None


@pytest.mark.parametrize("event", ["registration", "interruption"])
def test_the_wait_starts_over(event):
    absences = Absences()
    gone_at(absences, 0)
    assert gone_at(absences, 100) == {2}
    if event == "registration":
        absences.on_registered([1, 2])
    else:
        absences.start_over(200)
        gone_at(absences, 150)  # these brokers were read before the interruption
    assert not absences.gone
    assert [gone_at(absences, ms) for ms in (200, 299, 300)] == [set(), set(), {2}]
