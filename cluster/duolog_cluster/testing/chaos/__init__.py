"""Chaos mode: injects faults into a user's unchanged tests. A random seed selects the faults."""
