"""`Admin`: one file for each subject of its operations."""

from .admin import Admin
from .topics import TOPICS_PER_REQUEST

__all__ = ["TOPICS_PER_REQUEST", "Admin"]
