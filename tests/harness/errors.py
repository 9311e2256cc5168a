"""Builds exceptions for the tests of their chains."""


def caused(error, cause):
    """Return an error as `raise error from cause` leaves it."""
    error.__cause__ = cause
    return error
