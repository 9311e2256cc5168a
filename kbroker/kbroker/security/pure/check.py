"""The state of one request while its ACLs and quotas are checked, before its handler runs.

The code that checks a request can refuse the whole request. It can instead remove only the denied
elements, such as topics, from the request. It then registers a function that later adds the errors
for these elements to the response. Handlers therefore contain no access checks.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from duolog_protocol.broker.acl_types import CLUSTER_NAME, AclOperation, AclResourceType, Needs
from duolog_protocol.broker.broker_messages import DESCRIBE_CONFIGS, DescribeConfigsResult
from duolog_protocol.broker.broker_messages import DescribeConfigsResponse as TopicSettings
from duolog_protocol.broker.group_messages import (
    OFFSET_DELETE,
    OffsetDeleteResponse,
    PartitionResult,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_protocol.kafka.codec import Amend, refusal
from duolog_protocol.tuples import NamedTuple

from .rules import Rights

Problem = tuple[int, str]
"""Error code and message."""
NATIVE: Final = -1

DENIED: Final[Mapping[int, Problem]] = {
    kind: (int(KafkaErrorCode[f"{kind.name}_AUTHORIZATION_FAILED"]), f"{x} authorization failed.")
    for kind, x in (
        (AclResourceType.TOPIC, "Topic"),
        (AclResourceType.GROUP, "Group"),
        (AclResourceType.CLUSTER, "Cluster"),
        (AclResourceType.TRANSACTIONAL_ID, "Transactional Id"),
    )
}


class Topics(NamedTuple):
    """The facts about topics that checks need."""

    partition_count: Callable[[str], int]
    """Returns 0 for a topic that does not exist."""
    default_partition_count: int
    are_created_on_first_use: bool
    is_replication_denied: Callable[[], bool]


class Check[Q: NamedTuple]:
    """The state of one request."""

    __slots__ = (
        "amend",
        "edits",
        "key",
        "on_refused",
        "request",
        "response",
        "rights",
        "throttle_ms",
        "topics",
        "version",
    )

    def __init__(self, key: int, version: int, request: Q, rights: Rights, topics: Topics) -> None:
        self.key = key
        self.version = version
        """Version in Kafka's protocol, or `NATIVE`."""
        self.request = request
        """The part of the request that the handler gets."""
        self.rights = rights
        self.topics = topics
        self.response: Any = None
        """The response before its edits, if the handler must not run."""
        self.edits: list[Callable[[Any], Any]] = []
        """Changes of the response; the last one is applied first."""
        self.amend: Amend | None = None
        """Change of the fields that only Kafka's protocol has."""
        self.on_refused: Callable[[], object] | None = None
        """Called instead of the edits if the handler refuses the whole request."""
        self.throttle_ms = 0

    def apply(self, needs: Needs) -> None:
        """Check a permission. Raises BrokerError to refuse the whole request."""
        operation, kind, field, each, results = needs
        if not each:
            self.require(operation, kind, getattr(self.request, field) if field else CLUSTER_NAME)
        elif self.rights.acls is not None:
            names = {x if isinstance(x, str) else x[0] for x in getattr(self.request, each)}
            if denied := {x for x in names if not self.rights.check(operation, kind, x)}:
                self.remove(each, lambda x: DENIED[kind] if name_of(x) in denied else None, results)

    def require(
        self,
        operation: AclOperation,
        kind: AclResourceType = AclResourceType.CLUSTER,
        name: str = CLUSTER_NAME,
        advice: str = "",
    ) -> None:
        """Raise BrokerError unless an operation is allowed."""
        if not self.rights.check(operation, kind, name):
            code, text = DENIED[kind]
            detail = f"{self.rights.principal[:200]} needs {operation.name} on {name[:200]!r}"
            raise BrokerError(f"{text} {detail}{advice}", code)

    def remove(
        self, field: str, problem_of: Callable[[Any], Problem | None], results: str = ""
    ) -> None:
        """Remove elements from a list of the request; the response gets an error for each one."""
        request, results = self.request, results or field
        kept: list[Any] = []
        removed: defaultdict[Problem, dict[int, Any]] = defaultdict(dict)
        for index, each in enumerate(getattr(request, field)):
            if (problem := problem_of(each)) is None:
                kept.append(each)
            else:
                removed[problem][index] = each
        refused: list[tuple[int, Any]] = []
        for problem, part in removed.items():
            response = self._refusal(request._replace(**{field: tuple(part.values())}), *problem)
            refused += zip(part, getattr(response, results), strict=True)
        if refused:
            refused.sort()
            self.request = request._replace(**{field: tuple(kept)})
            self.edit(results, lambda answered: merged(answered, refused))
            if not kept:
                self.response = self._refusal(self.request, 0, "")

    def edit(self, field: str, change: Callable[[Any], Sequence[Any]]) -> None:
        """Replace a list of the response by what `change` returns for it."""

        def edited(response: Any) -> Any:
            found = response._replace(**{field: tuple(change(getattr(response, field)))})
            if hasattr(response, "__dict__"):  # the fields that only Kafka's protocol has
                vars(found).update(vars(response))
            return found

        self.edits.append(edited)

    def _refusal(self, request: Any, code: int, text: str) -> Any:
        if self.key == DESCRIBE_CONFIGS.key:  # Kafka's protocol does not have this form
            return TopicSettings([DescribeConfigsResult(x, code, text, ()) for x in request.topics])
        if self.key == OFFSET_DELETE.key:  # its refusal concerns the group
            results = [PartitionResult(x.topic, x.partition, code) for x in request.partitions]
            return OffsetDeleteResponse(0, tuple(results))
        return refusal(self.key, request, code, text)


def name_of(element: Any) -> str:
    """Return the name of the resource of a list element: itself, or its first field."""
    name: str = element if isinstance(element, str) else element[0]
    return name


def merged(answered: Sequence[Any], refused: Sequence[tuple[int, Any]]) -> list[Any]:
    """Return the results in the order of the request. `refused` has ascending positions."""
    found: list[Any] = []
    for count, (index, result) in enumerate(refused):
        found += answered[len(found) - count : index - count]
        found.append(result)
    return [*found, *answered[len(found) - len(refused) :]]
