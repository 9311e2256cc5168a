"""The subcommands of `duolog`, one module for each.

Each such module has a function `run`, which takes the command-line arguments and returns the exit
status.
"""
