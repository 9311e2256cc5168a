"""The control plane: everything that uses zkserver."""
