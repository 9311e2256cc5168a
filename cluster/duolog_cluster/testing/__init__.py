"""Clusters for tests: `Cluster`, `BlockingCluster`, their faults and the pytest fixtures."""
