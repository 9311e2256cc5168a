"""Starts servers and waits for them, for tests and benchmarks."""
