"""Hosts of groups and transactions, their internal topics, and transaction markers."""
