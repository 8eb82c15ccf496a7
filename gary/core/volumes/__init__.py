"""What this node knows about the data on its host, and moves of that data."""
