"""Connections, metadata, and calls to leaders and coordinators, for all clients of brokers."""
