"""`duolog group describe` for a share group."""

import json
from collections import Counter
from typing import Any

from duolog import Admin
from duolog.values import GroupDescription

from ..common import table
from ..output import print_line


async def describe_share_group(
    admin: Admin, group: GroupDescription, *, as_json: bool, more: dict[str, Any] | None = None
) -> None:
    """Print the start offsets and the members. `more` has further fields for JSON."""
    offsets = await admin.list_share_group_offsets(group.group_id)
    counts = Counter([tp for member in group.members for tp in member.assignment])
    partitions = [
        {**tp._asdict(), "start_offset": None, "lag": None, "members": counts[tp]}
        | (offsets[tp]._asdict() if tp in offsets else {})
        for tp in sorted({*offsets, *counts})
    ]
    if as_json:
        members = [
            {**each._asdict(), "assignment": [tp._asdict() for tp in each.assignment]}
            for each in group.members
        ]
        print(
            json.dumps(
                {**group._asdict(), "members": members, "partitions": partitions} | (more or {})
            )
        )
        return
    print_line(f"share group {group.group_id}  state {group.state}")
    rows = [["-" if value is None else value for value in each.values()] for each in partitions]
    print(table(["topic", "partition", "start", "lag", "members"], rows))
    if group.members:
        rows = [[x.member_id, x.client_id or "-", x.host, len(x.assignment)] for x in group.members]
        print(f"\n{table(['member', 'client', 'host', 'partitions'], rows)}")
