"""Where the data of each slot is, and the decisions of moves and restores."""
