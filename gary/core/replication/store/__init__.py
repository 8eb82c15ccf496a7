"""The snapshots and the live data that this node has of a group."""
