"""The checks and plans of ``gary deploy``."""
