"""A directory that is protected, busy or a link harms no other partition when it is deleted."""

import errno
import os
import re
from pathlib import Path

import pytest

from duolog_runtime.disk.files import RealFiles
from tests.harness import lifecycles

from .replica_support import DELETED, NO_TOPICS, ReplicaHost, image

pytestmark = pytest.mark.one_loop
SEGMENT = f"{0:020}.log"
RECREATED = image(0, topic_id="B" * 22)._replace(orders=DELETED.orders)
RECREATED.topics["t"].partitions[1] = RECREATED.topics["t"].partitions[0]


@pytest.fixture
async def host(tmp_path):
    host = ReplicaHost(tmp_path / "data")
    await host.lead(3)
    host.produce(b"old")
    yield host
    host.kill()


@pytest.fixture
def refuse(monkeypatch):
    """Return a function that makes file calls fail for the paths that match a pattern."""

    def refuse_call(name, pattern, number):
        original = getattr(RealFiles, name)

        def call(files, path, *arguments, **keywords):
            if re.search(pattern, path):
                raise OSError(number, os.strerror(number), path)
            return original(files, path, *arguments, **keywords)

        monkeypatch.setattr(RealFiles, name, call)

    def refuse_calls(names, pattern="/t-0", number=errno.EACCES):
        for name in names.split():
            refuse_call(name, pattern, number)

    return refuse_calls


def restart(host):
    host.logs.close(1)
    host.start()


def folders(host):
    """Return the folders of partition 0, without the unique parts of their names."""
    names = [name for name in os.listdir(host.directory) if name.startswith("t-0")]
    return sorted(re.sub(r"\.\w+", "", name) for name in names)


def warnings(host):
    return host.log.events.count("directory_not_removed")


def move_to_other_disk(host):
    host.logs.close(1)
    folder = Path(host.directory, "t-0")
    disk = folder.rename(folder.parent.with_name("other disk"))
    (disk / "lost+found").mkdir()
    folder.symlink_to(disk)
    host.start()
    return disk


@pytest.mark.parametrize(
    ("call", "number"),
    [("unlink", errno.EACCES), ("rmdir", errno.ENOTEMPTY), ("rmdir", errno.EBUSY)],
)
async def test_a_failed_clean_up_is_a_warning_and_is_retried(
    host, refuse, monkeypatch, call, number
):
    refuse(call, "-delete", number)
    for _ in range(2):
        assert await host.replicas.roles.apply_image(RECREATED)
    assert warnings(host) == 1
    assert not host.replicas.roles.undeleted_ids
    host.produce(b"new")

    restart(host)
    assert await host.replicas.roles.apply_image(RECREATED)
    assert folders(host) == ["t-0", "t-0-delete"]

    monkeypatch.undo()
    assert await host.replicas.roles.apply_image(RECREATED)
    assert folders(host) == ["t-0"]
    assert not host.logs.leftovers.paths


async def test_a_mount_point_is_emptied_and_serves_the_next_topic(host, refuse):
    refuse("rename rmdir", "/t-0$", errno.EBUSY)
    assert await host.replicas.roles.apply_image(DELETED)
    assert os.listdir(f"{host.directory}/t-0") == []

    await host.lead(4, topic_id="B" * 22)
    host.produce(b"new")
    assert host.read() == [b"new"]


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize(
    ("orders", "expected"), [(DELETED.orders, ["t-0"]), ((), ["t-0", "t-0-unassigned"])]
)
async def test_a_folder_that_cannot_be_renamed_holds_up_only_its_partition(
    host, refuse, monkeypatch, is_running, orders, expected
):
    if not is_running:
        restart(host)
    roles = host.replicas.roles
    roles.on_lifecycle(lifecycles.serving(9))
    refuse("rename unlink")
    for _ in range(2):
        assert await roles.apply_image(RECREATED._replace(orders=orders))
        assert list(host.logs.logs) == [("t", 1)]
        assert roles.undeleted_ids == {DELETED.orders[0].topic_id}
        assert roles.is_offline("t")
    assert warnings(host) == 1

    monkeypatch.undo()
    assert await roles.apply_image(RECREATED._replace(orders=orders))
    host.produce(b"new")
    assert host.read() == [b"new"]
    assert folders(host) == expected
    assert not roles.undeleted_ids


async def test_protected_set_aside_records_of_a_deleted_topic_go_later(host, refuse, monkeypatch):
    await host.replicas.roles.apply_image(NO_TOPICS)
    refuse("unlink")
    assert await host.replicas.roles.apply_image(DELETED)
    assert host.replicas.roles.undeleted_ids

    monkeypatch.undo()
    assert await host.replicas.roles.apply_image(DELETED)
    assert folders(host) == []


async def test_leftovers_that_cannot_be_removed_do_not_prevent_a_start(host, refuse):
    Path(host.directory, "t-0.1-damaged").mkdir()
    Path(host.directory, "t-0", f"{SEGMENT}.deleted").touch()
    refuse("unlink rmdir", "damaged|deleted")
    restart(host)
    await host.lead(4)
    assert host.read() == [b"old"]


@pytest.mark.parametrize("is_protected", [False, True])
async def test_the_link_of_a_deleted_partition_is_always_removed(host, refuse, is_protected):
    disk = move_to_other_disk(host)
    if is_protected:
        refuse("unlink", "-delete/")
    await host.replicas.roles.apply_image(DELETED)
    assert folders(host) == []
    assert (disk / SEGMENT).exists() == is_protected
    assert (disk / "lost+found").exists()


@pytest.mark.parametrize("target", ["other disk", "unmounted disk"])
async def test_a_start_does_not_follow_a_leftover_link(host, target):
    disk = move_to_other_disk(host)
    Path(host.directory, f"t-0.{1:016x}-delete").symlink_to(disk.with_name(target))
    restart(host)
    await host.lead(4)
    assert host.read() == [b"old"]
    assert folders(host) == ["t-0"]


async def test_a_link_to_an_empty_disk_gets_the_new_log(host):
    disk = move_to_other_disk(host)
    await host.replicas.roles.apply_image(DELETED)
    Path(host.directory, "t-0").symlink_to(disk)
    await host.lead(4, topic_id="B" * 22)
    host.produce(b"new")
    assert b"new" in (disk / SEGMENT).read_bytes()


@pytest.mark.parametrize("later", [DELETED, RECREATED])
async def test_a_folder_that_cannot_be_read_either_waits_too(host, refuse, monkeypatch, later):
    roles = host.replicas.roles
    refuse("rename unlink open", number=errno.EROFS)
    for each in (DELETED, later, later):
        assert await roles.apply_image(each)
        assert roles.undeleted_ids and ("t", 0) not in host.logs.logs
    assert warnings(host) == 1

    monkeypatch.undo()
    assert await roles.apply_image(DELETED)
    assert folders(host) == [] and not roles.undeleted_ids
