"""The node's own stored state, and the queue of its writes."""
