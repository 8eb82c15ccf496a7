"""Helpers for the operating system and for Gary's own processes."""
