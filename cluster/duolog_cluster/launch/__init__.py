"""Starts servers as processes: on this machine, or in the image."""
