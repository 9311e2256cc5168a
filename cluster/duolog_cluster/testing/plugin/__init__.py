"""The parts of duolog's pytest plugin. They import no server code before a test uses a fixture."""
