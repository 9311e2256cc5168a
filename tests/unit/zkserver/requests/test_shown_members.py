"""A leader renews the list of members that an earlier release has stored."""

import random

from zkserver.requests.config import CoreConfig
from zkserver.requests.ensemble_core import EnsembleCore
from zkserver.requests.events import Append
from zkserver.tree.datatree import CONFIG_PATH
from zkserver.wire.txns import TxnKind, decode_txn, encode_txn
from zkserver.zab.members import config_data, parse_config

STORED = b"server.1=a:2888:2888:participant;a:2181\nserver.2=b:2888:4000:observer\nversion=9"
"""As earlier releases write it, with the peer port twice."""


def renewed_by_new_leader(shown: bytes) -> list[bytes]:
    """Return the members that a leader logs when it begins with this content."""
    core = EnsembleCore(CoreConfig(), random.Random(1))
    for zxid, body in enumerate(((TxnKind.LEVEL, 1), (TxnKind.MEMBERS, 0, shown)), 1):
        core.replay(encode_txn(zxid, 0, 0, 0, body))
    assert core.state.tree.nodes[CONFIG_PATH].data == shown
    appends = [each for each in core.lead(1, 0, 0) if isinstance(each, Append)]
    bodies = [decode_txn(record).body for each in appends for record in each.records]
    assert all(body[1] == 0 for body in bodies if body[0] == TxnKind.MEMBERS)
    return [body[2] for body in bodies if body[0] == TxnKind.MEMBERS]


def test_members_with_equal_ports_are_logged_again_with_different_ones() -> None:
    (found,) = renewed_by_new_leader(STORED)
    assert found == (
        b"server.1=a:2888:3888:participant;a:2181\nserver.2=b:2888:4000:observer\nversion=100000001"
    )
    assert parse_config(found)[0] == parse_config(STORED)[0]
    assert renewed_by_new_leader(found) == []
    assert renewed_by_new_leader(config_data(parse_config(STORED)[0], 9)) == []
