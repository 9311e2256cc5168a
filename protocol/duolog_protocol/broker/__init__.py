"""The native messages of kbroker."""
