"""IO for replicated data: live data, snapshots and the fence."""
