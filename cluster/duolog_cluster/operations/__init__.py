"""Reads the state of a running cluster, finds its problems, and plans moves and restores.

The commands and the console share this code.
"""
