"""What this host runs, can run and forbids, and its faults."""
