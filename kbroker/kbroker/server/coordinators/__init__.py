"""Runs the group and transaction coordinators on their internal topics, and serves share groups."""
