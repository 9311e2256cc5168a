"""The compiled parts of the native protocol: the work that each of its messages needs."""
