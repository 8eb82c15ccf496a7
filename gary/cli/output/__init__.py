"""Human-readable output of the commands, with one module for each table or subject.

A response may come from an agent of another version, so a missing field becomes an empty cell, never an error.
"""
