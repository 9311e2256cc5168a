"""Reads text files, and Java's formats for settings: properties, JAAS and JVM options.

It may import only `system`.
"""
