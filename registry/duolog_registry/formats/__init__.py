"""Parsers, rules of compatibility and codecs. They run in the worker process."""
