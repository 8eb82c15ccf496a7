"""The messages between agents, and how they are sent."""
