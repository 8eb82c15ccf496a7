"""Tables, cells and styles for the output of all commands.

A response may come from an agent of another version, so a missing field becomes an empty cell, never an error.
"""
