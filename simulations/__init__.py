"""Simulate clusters in virtual time, using the daemon's own ``Agent`` without real clocks, sockets or files."""
