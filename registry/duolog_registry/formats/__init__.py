"""Parsers, compatibility rules and codecs for Avro, JSON Schema and Protobuf.

They run in a child process of the registry, which limits their CPU time and memory.
"""
