"""Finds each set of data that a deploy could mean, and lets the user choose if there are several."""
