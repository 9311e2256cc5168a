"""`Consumer` and `ShareConsumer`, with their fetches and their membership in a group."""

from .consumer import Consumer

__all__ = ["Consumer"]
