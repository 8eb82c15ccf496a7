"""Transfer the snapshots of replicated data."""
