"""Recognizes the exceptions of this client that a handler passes on, and that blame no record."""

from typing import Final

from duolog_protocol.errors import (
    AuthenticationFailedError,
    AuthFailedError,
    AuthorizationError,
    ConfigError,
    ConnectionClosedError,
    FencedInstanceIdError,
    ProducerFencedError,
    TlsError,
    TransportError,
)

from ..delivery_errors import BufferFullError, DeliveryUnknownError, RecordExpiredError
from ..errors import CommitFailedError, IllegalOperationError, TransactionAbortedError
from ..executor import NoThreadError

_COMPLAINTS: Final = (
    AuthenticationFailedError,
    AuthFailedError,
    AuthorizationError,
    ConfigError,
    ConnectionClosedError,
    FencedInstanceIdError,
    IllegalOperationError,
    NoThreadError,
    ProducerFencedError,
    TlsError,
)
_OUTAGES: Final = (
    BufferFullError,
    CommitFailedError,
    DeliveryUnknownError,
    RecordExpiredError,
    TransactionAbortedError,
    TransportError,
)


def is_complaint(error: BaseException) -> bool:
    """Return whether a client cannot work at all, so all records would fail alike."""
    return _is_among(error, _COMPLAINTS)


def is_client_outage(error: BaseException) -> bool:
    """Return whether a client has failed because of its servers or of a rebalance."""
    return _is_among(error, _OUTAGES)


def _is_among(error: BaseException, kinds: tuple[type[Exception], ...]) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(_is_among(part, kinds) for part in error.exceptions)
    is_for_no_record = getattr(error, "is_for_no_record", False)  # see `RecordSource.one`
    return isinstance(error, kinds) and not is_for_no_record
