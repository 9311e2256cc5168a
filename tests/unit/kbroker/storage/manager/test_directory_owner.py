"""A broker recognizes whose directory it has, before it writes to it."""

from pathlib import Path

import pytest

from duolog_protocol.errors import ConfigError, DataDirectoryError
from duolog_runtime.disk.files import RealFiles
from kbroker.storage.directory.identity import owner_of
from kbroker.storage.directory.text_files import MetaProperties
from kbroker.storage.manager.directory_owner import checked_owner

from ...replication.replica_support import ReplicaHost

ONE, TWO = MetaProperties(1, "c", "first"), MetaProperties(2, "c", "second")
FOREIGN, RENEWED = MetaProperties(1, "d", "first"), MetaProperties(1, "c", "new")


@pytest.mark.parametrize(
    ("stated", "named", "owner"),
    [
        (None, [], None),
        (ONE, [], ONE),
        (ONE, [TWO, TWO, ONE], ONE),
        (ONE, [RENEWED], ONE),
        (None, [TWO, ONE, ONE], ONE),
        (TWO, [ONE], "the logs belong to broker 1 of cluster c"),
        (ONE, [TWO], "the logs belong to broker 2 of cluster c"),
        (ONE, [FOREIGN], "the logs belong to broker 1 of cluster d"),
    ],
)
def test_the_owner_is_determined_from_meta_properties_and_the_logs(stated, named, owner):
    if isinstance(owner, str):
        with pytest.raises(DataDirectoryError, match=owner):
            owner_of("/data", stated, named)
    else:
        assert owner_of("/data", stated, named) == owner


def contents(directory):
    return {each: each.read_bytes() for each in Path(directory).rglob("*") if each.is_file()}


@pytest.mark.parametrize("has_labels", [False, True])
async def test_a_directory_without_meta_properties_rejects_a_wrong_or_unset_broker_id(
    tmp_path, has_labels
):
    world = ReplicaHost(tmp_path)
    await world.lead(0)  # as 0.5.0, it writes no label
    world.produce(b"a")
    world.kill()
    world.start()
    world.logs.claim_directory(1, "a cluster")
    owner = world.logs.owner
    if has_labels:
        await world.lead(1)
    world.logs.close(1)
    (tmp_path / "meta.properties").unlink()
    (tmp_path / "last-run").touch()
    before = contents(tmp_path)
    refused_id, problem = (
        (3, "belongs to broker 1, according to its logs")
        if has_labels
        else (-1, "properties is missing")
    )
    with pytest.raises(ConfigError, match=problem):
        world.logs.open_directory(refused_id)
    world.logs.release()
    assert contents(tmp_path) == before
    assert checked_owner(RealFiles(), str(tmp_path), 1) == (owner if has_labels else None)
    if has_labels:
        assert world.logs.open_directory(-1) == owner
        world.logs.claim_directory(1, "a cluster")
        assert f"directory.id={owner.directory_id}" in (tmp_path / "meta.properties").read_text()
        world.logs.release()


async def test_a_claimed_directory_rejects_another_broker_id_even_while_empty(tmp_path):
    logs = ReplicaHost(tmp_path).logs
    logs.claim_directory(1, "a cluster")
    logs.release()

    with pytest.raises(ConfigError, match="belongs to broker 1"):
        logs.open_directory(2)
    logs.release()


async def test_an_unused_directory_rejects_the_same_broker_id_from_another_cluster(tmp_path):
    logs = ReplicaHost(tmp_path).logs
    logs.claim_directory(1, "a cluster")
    owner = logs.owner
    logs.release()

    assert logs.open_directory(1) == owner
    with pytest.raises(DataDirectoryError, match="a cluster"):
        logs.claim_directory(1, "another cluster")
    logs.release()


async def test_a_handwritten_meta_properties_rejects_another_broker_id(tmp_path):
    logs = ReplicaHost(tmp_path).logs
    logs.release()
    (tmp_path / "meta.properties").write_text("version=0\nbroker.id=1\ncluster.id=c\n")

    with pytest.raises(ConfigError, match="belongs to broker 1"):
        logs.open_directory(2)
    logs.release()


def test_the_directory_of_a_zkserver_is_refused(tmp_path):
    for name in ("log.1", "zk.lock"):
        (tmp_path / name).touch()
    with pytest.raises(DataDirectoryError, match=r"contains 'log\.1'"):
        checked_owner(RealFiles(), str(tmp_path), 1)
