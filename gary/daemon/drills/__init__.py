"""IO for the data of drills."""
