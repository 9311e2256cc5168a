"""Short descriptions of the events and effects of a peer, for traces and violations."""

from typing import Any

from duolog_cluster.sim.network import Link
from zkserver.wire.quorum_messages import Proposal


def describe(event: Any) -> str:
    """Describe an event or an effect in one line, without its records."""
    words = [type(event).__name__]
    for name in sorted(type(event).__slots__):
        value = getattr(event, name)
        if isinstance(value, Proposal):
            words.append(f"Proposal({value.first_zxid:#x}, {value.last_zxid:#x})")
        elif isinstance(value, int):
            words.append(f"{value:#x}")
        elif isinstance(value, list | tuple) and value and isinstance(value[0], bytes):
            words.append(f"{len(value)} records")
        elif isinstance(value, Link):
            words.append(repr(value))
        else:
            words.append(str(value))
    return " ".join(words)
