"""Which inventories a rebuild waits for, and passes to its plan."""

import json
import random
from types import SimpleNamespace

import pytest

from duolog import Error
from duolog_cluster.operations.rebuild import rebuild
from kbroker.metadata import znodes
from kbroker.metadata.inventory import (
    CopiedPartition,
    CopiedTopic,
    FoundLog,
    Inventory,
    MetadataCopy,
    encode_inventory,
)
from kbroker.metadata.metadata_image import Assignment, LogEnd

pytestmark = pytest.mark.one_loop
TOPIC = CopiedTopic("t", "A", {}, {0: CopiedPartition(Assignment((1, 2)), 5)})


def parts_of(broker_id, end_offset=10, *, has_copy=True, settings=None):
    """Return the znodes of a broker's inventory, by name."""
    copy = MetadataCopy("c", (0, 1), {}, {}, settings or {}, {}, [TOPIC]) if has_copy else None
    logs = [FoundLog("t", 0, "A", LogEnd(5, end_offset))]
    inventory = Inventory(broker_id, "c", f"d{broker_id}", (1, 1), -1, False, {"o": 1}, logs, copy)
    return {f"{broker_id}.{n:06d}": part for n, part in enumerate(encode_inventory(inventory))}


class EmptyZk:
    """Each listing of the inventories shows the next of `arrivals` too."""

    def __init__(self, *arrivals, topics_count=0):
        self.arrivals, self.parts, self.topics_count = list(arrivals), {}, topics_count

    async def sync(self, path):
        pass

    async def exists(self, path):
        return SimpleNamespace(num_children=self.topics_count) if path == znodes.TOPICS else None

    async def get_children(self, path):
        if self.arrivals:
            self.parts |= self.arrivals.pop(0)
        return sorted(self.parts, reverse=True)

    async def get(self, path):
        return self.parts[path.rpartition("/")[2]], None


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr("duolog_cluster.operations.rebuild._POLL_SECONDS", 0)


async def planned_isr(zk, *excluded, timeout=60):
    options = {"executes": False, "wall_ms": 0, "as_json": True}
    plan = json.loads(await rebuild(zk, excluded=excluded, timeout=timeout, **options))
    return plan["topics"][0]["partitions"][0]["isr"]


@pytest.mark.parametrize("has_copy", [True, False])
async def test_a_late_broker_with_the_longest_log_is_awaited(has_copy):
    assert await planned_isr(EmptyZk(parts_of(1, has_copy=has_copy), parts_of(2, 11))) == [2]


async def test_a_missing_broker_stops_the_rebuild_unless_it_is_excluded():
    with pytest.raises(Error, match="no report from broker 2"):
        await planned_isr(EmptyZk(parts_of(1)), timeout=0)
    assert await planned_isr(EmptyZk(parts_of(1)), 2, timeout=0) == [1]


async def test_an_inventory_in_parts_counts_once_it_is_complete():
    large = parts_of(2, 11, settings={"filler": random.Random(0).randbytes(40_000).hex()})
    first, second = ({name: part} for name, part in large.items())
    assert await planned_isr(EmptyZk(parts_of(1), first, second), timeout=5) == [2]


async def test_the_topics_of_a_cluster_are_not_replaced():
    with pytest.raises(Error, match="needs an empty zkserver"):
        await planned_isr(EmptyZk(parts_of(1) | parts_of(2), topics_count=1))
