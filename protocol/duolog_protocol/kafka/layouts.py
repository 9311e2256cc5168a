"""Lists the APIs of Kafka 4.4 that duolog can encode and decode, with their versions and fields.

The list is collected from the declarations of the APIs in the package `broker`.
"""

from collections.abc import Iterator
from typing import Final

from ..apis import API_VERSIONS
from ..broker.catalog import DECLARED_APIS
from ..tuples import NamedTuple
from .notation import layout_of


class Layout(NamedTuple):
    """An API of Kafka."""

    key: int
    name: str
    min_version: int
    max_version: int
    flexible_from: int
    """First version with compact lengths and tagged fields (KIP-482)."""
    native_key: int
    """Key of the native API whose handler processes the requests."""
    request: str
    response: str


def _layouts() -> Iterator[Layout]:
    # The native ApiVersions belongs to the connection, which zkserver has too: it is not declared.
    yield Layout(
        key=API_VERSIONS.key,
        name=API_VERSIONS.name,
        min_version=0,
        max_version=5,
        flexible_from=3,
        native_key=API_VERSIONS.key,
        request="""client_software_name s@3+="", client_software_version s@3+="",
            cluster_id s?@5+=None, node_id i@5+=-1""",
        response="""error_code h, apis [api_key h, min_version h, max_version h],
            throttle_time_ms i@1+, supported [name s, min_level h, max_level h]@3+#0,
            features_epoch l@3+#1=-1, finalized [name s, max_level h, min_level h]@3+#2""",
    )
    for api in DECLARED_APIS.values():
        request, response = api.classes
        throttle = "throttle_time_ms i, " if api.has_throttle else ""
        for kafka in api.serves:
            yield Layout(
                key=kafka.key,
                name=kafka.name,
                min_version=kafka.versions[0],
                max_version=kafka.versions[-1],
                flexible_from=min(kafka.flexible_from, kafka.versions.stop),
                native_key=api.key,
                request=kafka.request.strip() or layout_of(request),
                response=kafka.response.strip() or throttle + layout_of(response),
            )


KAFKA_APIS: Final = {layout.key: layout for layout in sorted(_layouts())}
"""By API key."""
