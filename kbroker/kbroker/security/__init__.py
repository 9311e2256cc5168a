"""The values of the TLS and SASL settings, and the files that they name. `config` checks them."""
