"""IO for backups and restores."""
