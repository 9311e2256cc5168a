"""Replicas, their roles, the fetches of followers, and requests that wait."""
