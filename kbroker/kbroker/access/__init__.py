"""Authentication and authorization without I/O: principals, SASL exchanges, ACLs and quotas."""
