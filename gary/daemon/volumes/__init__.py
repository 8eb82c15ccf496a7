"""Inspect and copy the data of services."""
