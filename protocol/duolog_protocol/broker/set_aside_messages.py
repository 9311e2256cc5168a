"""Administrative requests for records that a broker has removed from a log but kept on disk.

The manual calls these records *set aside*. Kafka has no such requests.
"""

from typing import Annotated, Final

from ..apis import AnyApi
from ..codec import data
from ..tuples import NamedTuple
from .acl_types import AclOperation, Needs
from .broker_messages import MAX_RESPONSE_BYTES
from .declaration import DeclaredApi, Int32

MAX_LISTED: Final = 50
"""Maximum number of copies in one response."""


class ListSetAsideRequest(NamedTuple):
    """Ask for the next copies, in the order of their names."""

    after: str
    """The last name of the previous response; empty for the first request."""


class SetAsideCopy(NamedTuple):
    """One directory with records that are set aside."""

    name: str
    topic: str
    partition: Int32
    cause: str
    """The end of the name; "unassigned" if another topic has taken the name of its topic."""
    start_offset: int
    size_bytes: int
    missing_count: int
    """Number of its records that the partition lacks; -1 until the broker has compared both."""


class ListSetAsideResponse(NamedTuple):
    """Fewer than `MAX_LISTED` copies end the list."""

    error_code: int
    copies: tuple[SetAsideCopy, ...]


class ReadSetAsideRequest(NamedTuple):
    """Read the next valid batches of a copy. The first request has 0 and 0."""

    name: str
    segment: int
    position: int


class ReadSetAsideResponse(NamedTuple):
    """Some batches, and the place for the next request; `segment` is -1 at the end."""

    error_code: int
    segment: int
    position: int
    records: Annotated[bytes, data(MAX_RESPONSE_BYTES)]


class DeleteSetAsideRequest(NamedTuple):
    """Delete a copy for good."""

    name: str


class DeleteSetAsideResponse(NamedTuple):
    """The copy is deleted."""

    error_code: int


LIST_SET_ASIDE: Final = DeclaredApi(
    2036,
    "ListSetAside",
    ListSetAsideRequest,
    ListSetAsideResponse,
    needs=(Needs(AclOperation.DESCRIBE),),
)
# The topic of a copy may not exist any more. Alter on the cluster can grant any right anyway.
READ_SET_ASIDE: Final = DeclaredApi(
    2037,
    "ReadSetAside",
    ReadSetAsideRequest,
    ReadSetAsideResponse,
    needs=(Needs(AclOperation.ALTER),),
)
DELETE_SET_ASIDE: Final = DeclaredApi(
    2038,
    "DeleteSetAside",
    DeleteSetAsideRequest,
    DeleteSetAsideResponse,
    needs=(Needs(AclOperation.ALTER),),
)

SET_ASIDE_APIS: Final[dict[int, AnyApi]] = {
    api.key: api for api in (LIST_SET_ASIDE, READ_SET_ASIDE, DELETE_SET_ASIDE)
}
