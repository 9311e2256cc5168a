"""The broker's TLS and SASL settings, and the key stores and password files that they name."""
