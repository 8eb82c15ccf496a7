"""Add floating addresses to this host, and announce them."""
