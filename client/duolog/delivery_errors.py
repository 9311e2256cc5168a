"""Errors that the client itself raises when it cannot deliver or read a record.

Errors of the wire protocol are in `duolog_protocol.errors`. The attribute `definite` of an error is
False if the broker may have stored the record despite the error.
"""

import copy

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, Error, OffsetOutOfRangeError


class BufferFullError(Error):
    """No buffer memory became available within max_block_ms.

    The record was not and will not be sent.
    """

    retriable = True


class RecordExpiredError(Error):
    """The record was not stored within delivery_timeout_ms and never will be."""

    retriable = True


class DeliveryUnknownError(Error):
    """Delivery ended without a final response: the record may have been stored."""

    definite = False


class NoOffsetForPartitionError(Error):
    """The partition has no position and auto_offset_reset is "none"."""


class LogTruncationError(OffsetOutOfRangeError):
    """Records that were read are no longer in the log, and auto_offset_reset is "none"."""

    divergent_offset: int
    """First offset at which the log differs from the records that were read."""


class RecordDecodeError(Error):
    """A stored record cannot be decoded. The consumer stops there; `seek` past it to continue."""

    topic: str
    partition: int
    offset: int
    key: bytes | None = None
    value: bytes | None = None
    """With `key`, the stored bytes that a deserializer has refused."""


class IllegalOperationError(Error):
    """The call is not allowed in this state of the client, such as outside a transaction."""


def copy_of(error: BaseException) -> BaseException:
    """Return an error to raise in place of a stored one.

    Each `raise` lengthens an exception's traceback, which keeps the frames of all callers alive.
    """
    if not isinstance(error, Error):  # a bug, whose traceback matters
        return error
    fresh = copy.copy(error)
    fresh.__cause__ = error.__cause__
    return fresh


def is_definite(error: Error) -> bool:
    """Return whether the error proves that the request had no effect and never will."""
    # UNKNOWN_SERVER_ERROR does not tell how far the broker came with the request.
    if isinstance(error, BrokerError) and error.code == KafkaErrorCode.UNKNOWN_SERVER_ERROR:
        return False
    return error.definite
