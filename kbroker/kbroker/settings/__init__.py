"""Reads and checks the settings of `config.py`, also in the forms of Kafka."""
