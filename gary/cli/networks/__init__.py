"""The commands for networks, endpoints and HTTPS."""
