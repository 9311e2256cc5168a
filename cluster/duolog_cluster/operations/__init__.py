"""Reads, judges and balances a running cluster, for the commands and the console."""
