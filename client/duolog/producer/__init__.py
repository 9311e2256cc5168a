"""`Producer`, with its sender and its transactions."""

from .batcher import MAX_OPENED_UNSENT
from .producer import Producer
from .settings import MAX_IN_FLIGHT_IDEMPOTENT

__all__ = ["MAX_IN_FLIGHT_IDEMPOTENT", "MAX_OPENED_UNSENT", "Producer"]
