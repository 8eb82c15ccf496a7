"""What a node does while it is a group's home. Start at ``home``."""
