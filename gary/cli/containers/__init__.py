"""The commands for single containers: ``logs``, ``exec``, ``cp``, ``port-forward`` and ``run``."""
