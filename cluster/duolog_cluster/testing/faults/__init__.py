"""The faults that a test requests explicitly, and the hooks in the servers that inject them."""
