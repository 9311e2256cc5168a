"""The console's API for users and ACLs."""

from __future__ import annotations

from typing import Any, Final

from duolog import AclBinding, AclFilter, SecurityDisabledError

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


async def _set_password(call: Call) -> None:
    await call.brokers.set_password(call.text("name"), call.text("password"))


async def _delete_user(call: Call) -> None:
    await call.brokers.delete_user(call.text("name"))


async def _create_acl(call: Call) -> None:
    await call.brokers.create_acls([AclBinding(*map(call.text, AclBinding._fields))])


async def _delete_acl(call: Call) -> None:
    await call.brokers.delete_acls(AclFilter(**{n: call.text(n) for n in AclBinding._fields}))


READS: Final[dict[str, Handler]] = {"users": _users, "acls": _acls}
WRITES: Final[dict[str, Handler]] = {
    "user/set": _set_password,
    "user/delete": _delete_user,
    "acl/create": _create_acl,
    "acl/delete": _delete_acl,
}
