"""The WireGuard tunnel between hosts, and the probes of its paths."""
