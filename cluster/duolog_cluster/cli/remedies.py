"""The context in which a command prints advice, and the advice that it adds to servers' errors.

A server only states the facts, because it answers every kind of client. The advice here is in terms
of the `duolog` command, and also applies to Apache's servers.
"""

from contextvars import ContextVar
from typing import Final

from duolog_protocol import errors
from duolog_protocol.remedies import Context, ManualPage, Remedy, render

_NO_OPTIONS: Final = Context()
CONTEXT: Final = ContextVar("context", default=_NO_OPTIONS)
"""How the running command reaches its cluster. The parser sets it."""

_CHECK_HEALTH: Final = "run `duolog cluster health` to find out why"
_ACL_GUIDE: Final = ManualPage(
    "operate/kbroker-security.md#acls",
    risk="an authorizer denies everyone without an ACL, including the brokers themselves",
)
_REMEDIES: Final[dict[type[Exception], str]] = {
    errors.UnknownTopicOrPartitionError: (
        "see `duolog topic list`; a new topic must be created first, unless a producer writes to "
        "it and auto.create.topics.enable is on"
    ),
    errors.TopicAlreadyExistsError: "choose another name, or see `duolog help topic alter`",
    errors.InvalidReplicationFactorError: "choose another factor, or start more brokers",
    errors.InvalidPartitionsError: "choose another number; a topic can grow, but never shrink",
    errors.GroupIdNotFoundError: "`duolog group list` shows the existing groups",
    errors.SecurityDisabledError: f"before you set authorizer.class.name, read {_ACL_GUIDE}",
    errors.LeaderNotAvailableError: _CHECK_HEALTH,
    errors.BrokerNotAvailableError: _CHECK_HEALTH,
    errors.CoordinatorNotAvailableError: _CHECK_HEALTH,
    errors.NotEnoughReplicasError: _CHECK_HEALTH,
    errors.NodeExistsError: "choose another path, or see `duolog help zk set` to change its data",
    errors.NoChildrenForEphemeralsError: "use a persistent znode as the parent",
    errors.QuotaExceededError: "store less there, or raise the limit: see `duolog zk quota --help`",
    errors.BadVersionError: "read the znode again, and retry with its current version",
    errors.NoAuthError: "log in with --auth or --digest-file as a user who has this permission",
}


def rendered(advice: Remedy | str) -> str:
    """Word a remedy or a message for the user of the running command."""
    return render(advice, CONTEXT.get())


def with_rendered_remedies(value: object) -> object:
    """Return a value for JSON in which each "remedy" is rendered."""
    if isinstance(value, list):
        return [with_rendered_remedies(item) for item in value]
    if not isinstance(value, dict):
        return value
    fields = {key: with_rendered_remedies(item) for key, item in value.items()}
    if isinstance(remedy := fields.get("remedy"), str):
        fields["remedy"] = rendered(remedy)
    return fields


def with_remedy(message: str, error: Exception) -> str:
    """Add the advice for an error to its message: its own note, or else that for its kind."""
    remedy = "; ".join(getattr(error, "__notes__", ())) or _REMEDIES.get(type(error))
    return rendered(message if remedy is None else f"{message.rstrip('.')} ({remedy})")
