"""Feature levels against a real zkserver. A znode without levels stands for an older broker."""

import pytest

from duolog_protocol.broker.broker_messages import NewTopicRequest
from duolog_protocol.broker.cluster_messages import FeatureUpdate, UpdateFeaturesRequest
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import ConfigError
from kbroker.metadata import znodes
from kbroker.metadata.features import NO_FEATURES, SUPPORTED, Features
from tests.harness.waits import until

from .control_support import LONG_MS, Broker, ZkAndBrokers

pytestmark = pytest.mark.one_loop
OLD = znodes.encode_broker("127.0.0.1", 9092, None, 0)
UPGRADED = znodes.encode_broker("127.0.0.1", 9092, None, 0, features=SUPPORTED)
HOLDING = znodes.encode_broker("127.0.0.1", 9092, None, 0, features=SUPPORTED, holds_features=True)
SECOND = znodes.broker_path(2)


@pytest.fixture(autouse=True)
def no_monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other broker is only a znode, so nobody must connect to it."""
    monkeypatch.setattr(
        "kbroker.controller.failure_detection.broker_monitor.BrokerMonitor.follow", lambda *_: 0
    )


async def beside(world: ZkAndBrokers, registration: bytes) -> Broker:
    """Start broker 1 in an existing cluster without levels, in which broker 2 is registered."""
    await world.zk.create(znodes.CLUSTER_ID, znodes.encode_cluster_id("old"), makepath=True)
    await world.zk.create(SECOND, registration, makepath=True)
    return await world.broker()


async def update(broker: Broker, name: str, level: int, validate_only: bool = False) -> str | None:
    request = UpdateFeaturesRequest(LONG_MS, (FeatureUpdate(name, level, False, 1),), validate_only)
    code, text, _ = await broker.control.update_features(request)
    assert code == (0 if text is None else KafkaErrorCode.INVALID_UPDATE_VERSION)
    return text


async def test_a_new_cluster_has_its_levels_before_its_first_broker(world: ZkAndBrokers) -> None:
    image = (await world.broker()).control.image
    assert image.features == SUPPORTED
    assert 0 < image.features_epoch < image.brokers[1].epoch


async def test_levels_wait_for_an_old_broker_also_while_it_is_down(world: ZkAndBrokers) -> None:
    broker = await beside(world, OLD)
    await broker.control.create_topics((NewTopicRequest("t", 1, 2, (), ()),), LONG_MS, False)
    assert "broker 2 runs an older release" in await update(broker, "group.version", 1)
    await world.zk.delete(SECOND)
    await broker.control.refresh()
    assert "broker 2 is not running" in await update(broker, "group.version", 1)
    assert broker.control.image.features == NO_FEATURES
    assert await world.zk.exists(znodes.FEATURES) is None
    await world.zk.create(SECOND, UPGRADED)
    await until(lambda: broker.control.image.features == SUPPORTED)
    third = await world.broker(3)
    assert third.control.image.features_epoch == broker.control.image.features_epoch


async def test_an_old_broker_that_returns_gets_no_role(world: ZkAndBrokers) -> None:
    broker = await world.broker()
    await world.zk.create(SECOND, OLD)
    claim = world.zk.transaction().delete(znodes.CONTROLLER)
    await claim.create(znodes.CONTROLLER, znodes.encode_controller(2, 0)).commit()
    await until(lambda: broker.control.link.writer.controller_epoch == 2)
    await broker.control.refresh()
    assert (list(broker.control.image.brokers), broker.control.image.controller_id) == ([1], 1)


async def test_an_operator_raises_levels_that_are_held_back_and_cannot_lower_them(
    world: ZkAndBrokers,
) -> None:
    broker = await beside(world, HOLDING)
    follower = await world.broker(3)
    assert await update(broker, "share.version", 1, validate_only=True) is None
    assert broker.control.image.features == NO_FEATURES
    assert await update(broker, "group.version", 1) is None
    await until(lambda: follower.control.image.features == Features(group_version=1))
    assert "downgrades are not supported" in await update(broker, "group.version", 0)
    assert "must be between 0 and 2" in await update(broker, "transaction.version", 3)
    assert "does not exist" in await update(broker, "other.version", 20)
    assert "cannot be set to 20" in await update(broker, "metadata.version", 20)


async def test_a_broker_does_not_start_in_a_cluster_of_a_newer_release(world: ZkAndBrokers) -> None:
    await world.zk.create(znodes.FEATURES, znodes.encode_features(Features(group_version=9)))
    with pytest.raises(ConfigError, match=r"group\.version = 9: .* run a newer release"):
        await world.broker()


async def test_an_unknown_type_of_upgrade_is_refused(world: ZkAndBrokers) -> None:
    request = UpdateFeaturesRequest(LONG_MS, (FeatureUpdate("group.version", 1, False, 0),), False)
    code, text, _ = await (await world.broker()).control.update_features(request)
    assert (code, "type 0" in text) == (KafkaErrorCode.INVALID_UPDATE_VERSION, True)
