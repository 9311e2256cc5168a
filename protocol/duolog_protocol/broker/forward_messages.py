"""The message with which a broker passes an administrative request to the controller.

The forwarding broker has already checked the ACLs, and has removed the parts of the request for
which its client is not authorized.

Source: KIP-590 (Envelope).
"""

from typing import Annotated, Final

from ..apis import AnyApi
from ..derived_schema import ListLimit, Since
from ..tuples import NamedTuple
from .acl_types import AclOperation, Needs
from .admin_messages import (
    ElectionPartition,
    ElectionResult,
    NewPartitions,
    NewReplicas,
    TopicResult,
)
from .broker_messages import CreateTopicResponse, DeleteTopicResponse, NewTopicRequest
from .cluster_messages import FeatureResult, FeatureUpdate
from .declaration import DeclaredApi

_ATTACHED: Final = ListLimit(inline_count=0)


class TopicToDelete(NamedTuple):
    """A topic; `topic_id` is empty unless the client has named the topic by its id."""

    name: str
    topic_id: str


class ForwardRequest(NamedTuple):
    """A request of the API with this native key. The fields of other APIs are empty."""

    api_key: int
    timeout_ms: int
    validate_only: bool = False
    new_topics: Annotated[tuple[NewTopicRequest, ...], _ATTACHED] = ()
    deletions: tuple[TopicToDelete, ...] = ()
    new_partitions: Annotated[tuple[NewPartitions, ...], _ATTACHED] = ()
    election_type: int = 0
    elections: tuple[ElectionPartition, ...] | None = None
    new_replicas: Annotated[tuple[NewReplicas, ...], _ATTACHED] = ()
    may_resize: bool = True
    feature_updates: tuple[FeatureUpdate, ...] = ()
    broker_id: Annotated[int, Since(1)] = -1


class ForwardResponse(NamedTuple):
    """The results. Only UpdateFeatures and UnregisterBroker fail as a whole here."""

    error_code: int = 0
    error_message: str | None = None
    created: tuple[CreateTopicResponse, ...] = ()
    deleted: tuple[DeleteTopicResponse, ...] = ()
    grown: tuple[TopicResult, ...] = ()
    partitions: tuple[ElectionResult, ...] = ()
    features: tuple[FeatureResult, ...] = ()


FORWARD: Final = DeclaredApi(
    2058,
    "Forward",
    ForwardRequest,
    ForwardResponse,
    max_version=1,
    needs=(Needs(AclOperation.CLUSTER_ACTION),),
)
FORWARD_APIS: Final[dict[int, AnyApi]] = {FORWARD.key: FORWARD}
