"""IO for certificates and joins, and the checks of what a container may access on this host."""
