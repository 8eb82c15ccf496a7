"""The commands that start an agent, and that add, list, drain, upgrade and remove nodes."""
