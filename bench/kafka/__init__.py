"""Benchmarks of kbroker."""
