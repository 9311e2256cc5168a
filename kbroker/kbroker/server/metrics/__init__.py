"""The broker's metrics and their HTTP endpoint."""
