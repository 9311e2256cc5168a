"""Lets a test inspect its cluster, and detects client mistakes in the requests that brokers get."""
