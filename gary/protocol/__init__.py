"""The agent's operations, with their arguments and replies. The agent and its clients share them."""
