"""Reads a topic up to a fixed end: `read` yields a range of it, and `Table` its last values."""
