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


class DeclaredApi(DerivedApi):
    """An API with everything that the broker needs to know, except its handler.

    In Kafka's protocol, the response begins with `throttle_time_ms`, which the codec adds.
    """

    __slots__ = ("flexible_from", "kafka_versions", "needs", "refusal")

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
    ) -> None:
        """`refusal` returns the response for (request, error code, text)."""
        super().__init__(key, name, request, response)
        self.kafka_versions = kafka_versions
        self.flexible_from = flexible_from
        self.needs = needs
        self.refusal = refusal
