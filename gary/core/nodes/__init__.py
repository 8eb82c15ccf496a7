"""What this node knows about the other nodes, and what it tells them about itself."""
