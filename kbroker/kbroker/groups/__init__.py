"""The group coordinator without I/O: classic, consumer and share groups, and committed offsets."""
