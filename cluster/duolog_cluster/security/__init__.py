"""Certificates, passwords and settings of secured clusters."""
