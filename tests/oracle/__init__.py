"""Compare both daemons with the originals."""
