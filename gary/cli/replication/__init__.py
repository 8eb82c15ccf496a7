"""The commands for replicated data: ``promote``, ``snapshots`` and ``export-data``."""
