"""A deployment on one of its member nodes: its replicated document, scheduling, containers, networks and updates."""
