"""The exception for a violated invariant."""


class Violation(Exception):
    """An invariant was violated. The message starts with its name."""
