"""The part of the control plane that only the elected controller runs."""
