"""Simulation scenarios: their data model, the TOML reader, and the built-in scenarios."""
