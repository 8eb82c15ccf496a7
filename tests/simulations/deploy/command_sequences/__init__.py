"""Sequences of commands on different hosts. ``oracle`` has the rules, and ``sequence`` the steps."""
