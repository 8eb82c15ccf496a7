"""Rolling updates: their order, failure detection and rollback."""
