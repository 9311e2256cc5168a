"""Choose and store the members of an ensemble on this machine, with their ports.

From its first start, the log of an ensemble contains its members with their ports. The next start
needs the same peer ports, so this module stores them in a file beside the servers' directories.
"""

import os
import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from duolog_runtime.disk.files import replace_durably

from ..ports import free_ports

MEMBERS_FILE: Final = "zkserver-members"
"""One member per line, in the format of zkserver's setting `servers`."""


def new_members(count: int, observers: int = 0, port: int = 0) -> list[str]:
    """Choose the members of a new ensemble: `count` voting servers, then the observers.

    `port` is the client port of the first server; the others get the ports after it. 0 means any
    free ports. Raises Error if there are not enough free ports.
    """
    total = count + observers
    free = free_ports(2 * total)
    peer_ports, ports = free[:total], range(port, port + total) if port else free[total:]
    roles = ["participant"] * count + ["observer"] * observers
    return [
        f"{at + 1}=127.0.0.1:{peer_ports[at]}:{roles[at]};127.0.0.1:{ports[at]}"
        for at in range(total)
    ]


def with_client_ports(members: Sequence[str], port: int, reserved: Collection[int]) -> list[str]:
    """Return the members with consecutive client ports from `port`, or with free ones for 0.

    A free port replaces a `reserved` one, except for the first server. Raises Error.
    """
    wanted = range(port, port + len(members))
    free = free_ports(len(members), {*reserved, *wanted, *ports_of(members)})
    moved = []
    for rank, member in enumerate(members):
        needs_free_port = port == 0 or (rank > 0 and wanted[rank] in reserved)
        chosen = free[rank] if needs_free_port else wanted[rank]
        moved.append(f"{member.rpartition(':')[0]}:{chosen}")
    return moved


def client_port(member: str) -> int:
    """Return the client port of a member."""
    return int(member.rpartition(":")[2])


def ports_of(members: Sequence[str]) -> set[int]:
    """Return the peer ports and the client ports of members."""
    return {int(port) for each in members for port in re.findall(r":(\d+)", each)}


def members_in(data: str) -> list[str]:
    """Return the members stored in a directory; empty if it has no ensemble."""
    try:
        return Path(data, MEMBERS_FILE).read_text().split()
    except FileNotFoundError:
        return []


def keep_members(data: str, members: Sequence[str]) -> None:
    """Store the members durably. Raises OSError."""
    replace_durably(os.path.join(data, MEMBERS_FILE), "".join(f"{each}\n" for each in members))
