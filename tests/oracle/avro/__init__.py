"""Compares the verdicts of the registry with those of Apache Avro for Java."""
