"""This node's part in backups and restores. ``docs/internals/storage.md`` describes both."""
