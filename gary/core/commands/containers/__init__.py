"""The commands for single containers: logs, ``exec`` and ``run``."""
