"""The commands that add, list, drain, upgrade and remove nodes."""
