"""The subcommands that show and change brokers, topics, groups and permissions."""
