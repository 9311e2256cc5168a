"""The APIs that this broker supports, and the handler of ApiVersions."""

from __future__ import annotations

from collections.abc import Iterable

from duolog_protocol.apis import (
    API_VERSIONS,
    AnyApi,
    ApiVersionsRequest,
    ApiVersionsResponse,
    api_ranges,
)
from duolog_protocol.broker.broker_messages import BROKER_APIS
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.broker.sasl_messages import SASL_APIS
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

from ...access.permissions import LOGIN_APIS, PERMISSIONS
from .requests import Handler, RequestContext


class Apis:
    """All handlers by API key; `served` has the definitions of the same APIs."""

    def __init__(
        self, handlers: Iterable[dict[int, Handler]], *, version: str, max_frame_bytes: int
    ) -> None:
        self.handlers: dict[int, Handler] = {API_VERSIONS.key: self.on_api_versions}
        self.handlers |= dict.fromkeys(SASL_APIS, _on_sasl)
        for family in handlers:
            assert not self.handlers.keys() & family.keys(), family
            self.handlers |= family
        self.served: dict[int, AnyApi] = {key: ALL_APIS[key] for key in sorted(self.handlers)}
        unchecked = [key for key in self.served.keys() - LOGIN_APIS if not PERMISSIONS.get(key)]
        assert not unchecked, f"APIs {unchecked} declare no permission"
        assert self.served.keys() >= BROKER_APIS.keys()
        self._versions = ApiVersionsResponse(
            "kbroker", version, api_ranges(self.served), (), max_frame_bytes
        )

    def on_api_versions(self, context: RequestContext, _request: ApiVersionsRequest) -> None:
        """Return the supported APIs and versions."""
        context.answer(self._versions)


def _on_sasl(_context: RequestContext, _request: object) -> None:
    """Refuse a login. On a listener with SASL, `login` answers instead."""
    text = "this listener has no SASL: use the security protocol PLAINTEXT or SSL"
    raise BrokerError(text, KafkaErrorCode.ILLEGAL_SASL_STATE)
