"""Run the programs of other projects with duolog."""
