"""The znodes that a rebuild writes."""

import pytest

from duolog_cluster.operations.rebuild import _znodes
from duolog_cluster.operations.rebuild_plan import plan_rebuild
from kbroker.metadata import znodes
from kbroker.metadata.inventory import Inventory

BY_CLOCK = 5_000 * znodes.PRODUCER_IDS_PER_MS


@pytest.mark.parametrize(("logged", "last"), [(-1, BY_CLOCK), (7, BY_CLOCK), (BY_CLOCK + 1,) * 2])
def test_no_producer_id_is_given_twice(logged, last):
    """A running producer can have an id that no log contains yet."""
    plan = plan_rebuild([Inventory(1, "c", "d", (1, 1), logged, False, {}, (), None)], ())
    written = dict(_znodes(plan, wall_ms=5_000))
    assert znodes.decode_last_producer_id(written[znodes.PRODUCER_IDS]) == last
