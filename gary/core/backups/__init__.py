"""This node's part in backups and restores. ``docs/internals/backups.md`` describes both."""
