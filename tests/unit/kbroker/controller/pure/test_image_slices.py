"""The controller decides about few partitions at a time."""

from kbroker.controller.pure.image_slices import part_of, slices
from kbroker.controller.pure.planning import TopicPlan, apply_topic
from kbroker.metadata.metadata_image import EMPTY_IMAGE, BrokerInfo


def test_slices_have_the_partitions_whose_state_settings_or_brokers_have_changed():
    topic = TopicPlan("t", "", dict.fromkeys(range(450), (1,)), {}).image()
    settled = apply_topic(EMPTY_IMAGE, topic)
    led = {7: topic.partitions[7]._replace(leader_id=1)}
    image = apply_topic(settled, topic._replace(partitions=topic.partitions | led))
    (changed,) = slices(image, settled)
    assert part_of(image, changed).topics["t"].partitions == led
    for other in (
        apply_topic(settled, topic._replace(configs={"min.insync.replicas": "2"})),
        settled._replace(brokers={1: BrokerInfo(1, "h", 1, None, 1)}),
    ):
        assert [len(each) for each in slices(other, settled)] == [200, 200, 50]
