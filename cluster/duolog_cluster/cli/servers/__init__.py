"""The subcommands that start or prepare servers."""
