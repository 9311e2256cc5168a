"""The container image: its start, the variables that it reads, and the scripts that it offers."""
