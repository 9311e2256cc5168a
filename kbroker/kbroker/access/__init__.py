"""Decides about access: principals, SASL exchanges, ACLs, quotas. Pure."""
