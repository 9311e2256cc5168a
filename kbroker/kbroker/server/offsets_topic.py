"""The former name of `internal_topic`."""

from .internal_topic import InternalTopic as OffsetsTopic
from .internal_topic import _Append

__all__ = ["OffsetsTopic", "_Append"]
