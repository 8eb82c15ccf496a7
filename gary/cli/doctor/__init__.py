"""``gary doctor``."""
