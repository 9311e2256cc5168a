"""The request with which a broker fetches intact batches to repair a damaged replica.

Kafka has no such request.
"""

from typing import Annotated, Final

from ..apis import AnyApi
from ..codec import data
from ..tuples import NamedTuple
from .acl_types import AclOperation, Needs
from .broker_messages import MAX_RESPONSE_BYTES
from .declaration import DeclaredApi, Int32


class ReadReplicaRequest(NamedTuple):
    """Read the log of a leader or a follower, from the batch with an offset on."""

    topic: str
    topic_id: str
    partition: Int32
    offset: int


class ReadReplicaResponse(NamedTuple):
    """Whole batches; none at the end of the log."""

    error_code: int
    records: Annotated[bytes, data(MAX_RESPONSE_BYTES)]


READ_REPLICA: Final = DeclaredApi(
    2039,
    "ReadReplica",
    ReadReplicaRequest,
    ReadReplicaResponse,
    needs=(Needs(AclOperation.CLUSTER_ACTION),),
)

REPAIR_APIS: Final[dict[int, AnyApi]] = {READ_REPLICA.key: READ_REPLICA}
