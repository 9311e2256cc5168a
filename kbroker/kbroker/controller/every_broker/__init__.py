"""The part of the control plane that every broker runs, whether it is the controller or not."""
