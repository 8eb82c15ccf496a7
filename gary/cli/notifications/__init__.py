"""``gary notify``."""
