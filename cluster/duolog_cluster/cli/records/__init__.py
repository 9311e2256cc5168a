"""The subcommands that send and print records."""
