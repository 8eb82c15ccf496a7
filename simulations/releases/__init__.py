"""Run agents of released Gary versions in the same simulation as current ones, to test compatibility."""
