"""Benchmarks of zkserver."""
