"""Replacements for Kafka's scripts, such as `kafka-topics`, with the same flags and output.

They are built on the code of the `duolog` subcommands.
"""
