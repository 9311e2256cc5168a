"""`Admin`: one file for each family of operations."""

from .admin import TOPICS_PER_REQUEST, Admin

__all__ = ["TOPICS_PER_REQUEST", "Admin"]
