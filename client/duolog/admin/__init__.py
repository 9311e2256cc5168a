"""The administrative client `Admin`, with one module for each area of its operations."""

from .admin import Admin
from .topics import TOPICS_PER_REQUEST

__all__ = ["TOPICS_PER_REQUEST", "Admin"]
