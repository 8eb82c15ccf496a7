"""The commands for replicated data: its status, ``gary promote``, moves, snapshots and stores."""
