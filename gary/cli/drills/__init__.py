"""``gary drill``."""
