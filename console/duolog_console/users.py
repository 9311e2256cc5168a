"""The console's API for users and ACLs."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from duolog import AclBinding, AclFilter, SecurityDisabledError
from duolog_cluster.operations.access_plans import plan_acls, plan_password

from .calls import Call, Handler


async def _users(call: Call) -> Any:
    found = await call.brokers.describe_users()
    return [{"name": name, "mechanisms": sorted(each)} for name, each in sorted(found.items())]


async def _acls(call: Call) -> Any:
    try:
        found = await call.brokers.describe_acls(AclFilter())
    except SecurityDisabledError:
        return {"isEnabled": False, "acls": []}
    return {"isEnabled": True, "acls": [each._asdict() for each in found]}


async def _set_password(call: Call, *, is_new: bool) -> None:
    name, password = call.text("name"), call.text("password")
    await call.apply(await plan_password(call.brokers, name, password, is_new=is_new))


async def _delete_user(call: Call) -> None:
    await call.brokers.delete_user(call.text("name"))


async def _create_acl(call: Call) -> None:
    await call.apply(plan_acls(call.brokers, [AclBinding(*map(call.text, AclBinding._fields))]))


async def _delete_acl(call: Call) -> None:
    await call.brokers.delete_acls(AclFilter(**{n: call.text(n) for n in AclBinding._fields}))


READS: Final[dict[str, Handler]] = {"users": _users, "acls": _acls}
WRITES: Final[dict[str, Handler]] = {
    "user/create": partial(_set_password, is_new=True),
    "user/set": partial(_set_password, is_new=False),
    "user/delete": _delete_user,
    "acl/create": _create_acl,
    "acl/delete": _delete_acl,
}
