"""Declares an API of kbroker once, for both protocols.

The classes of the request and the response have Kafka's fields in Kafka's order. Their annotations
give both the layout in Kafka's protocol and the msgpack schema. `Annotated[Int8, "@1+=3"]` adds
versions and a default in the notation of `kafka.layout`; the msgpack form has all fields.
"""

from collections.abc import Callable
from typing import Annotated, Any

from ..derived_schema import DerivedApi
from .acl_types import Needs

Int8 = Annotated[int, "b"]
Int16 = Annotated[int, "h"]
Int32 = Annotated[int, "i"]
Uuid = Annotated[str, "u"]
"""A topic id as 22 characters; empty for the zero id."""
TopicById = Annotated[str, "t"]
"""The name of a topic, for which Kafka's protocol has the id: see `kafka.wire.RequestTopics`."""
Records = Annotated[bytes, "r"]
"""Record batches. Kafka's codec does not copy them, and also accepts a memoryview."""


class DeclaredApi(DerivedApi):
    """An API with everything that the broker needs to know, except its handler.

    In Kafka's protocol, the codec puts `throttle_time_ms` before the response if `has_throttle`.
    """

    __slots__ = ("flexible_from", "has_throttle", "kafka_versions", "needs", "refusal")

    def __init__(
        self,
        key: int,
        name: str,
        request: type[Any],
        response: type[Any],
        *,
        kafka_versions: range,
        flexible_from: int,
        needs: tuple[Needs, ...],
        refusal: Callable[[Any, int, str], Any],
        has_throttle: bool = True,
    ) -> None:
        """`refusal` returns the response for (request, error code, text)."""
        super().__init__(key, name, request, response)
        self.kafka_versions = kafka_versions
        self.flexible_from = flexible_from
        self.needs = needs
        self.refusal = refusal
        self.has_throttle = has_throttle
