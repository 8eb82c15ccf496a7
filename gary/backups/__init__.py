"""Runs restic for backups and restores."""
