"""Protects test servers from the test's mocks and forks, if necessary in a child process."""
