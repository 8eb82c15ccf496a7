"""Streams between the CLI and a container: ``gary exec``, ``gary cp`` and ``gary port-forward``."""
