"""Starts servers as processes: on this machine, or in duolog's container image."""
