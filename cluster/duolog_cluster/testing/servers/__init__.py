"""What the servers of a test cluster run on: threads, event loops and access to the file system."""
