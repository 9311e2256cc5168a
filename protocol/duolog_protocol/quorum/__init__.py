"""The protocol between the servers of an ensemble."""
