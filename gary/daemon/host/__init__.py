"""Examine this host: its identity, its features, its disk and its faults."""
