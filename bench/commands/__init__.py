"""The command and the console, beside the tools that people use for the same jobs."""
