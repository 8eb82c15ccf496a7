"""What a node does while it is not a group's home: keep copies, and take over. Start at ``holder``."""
