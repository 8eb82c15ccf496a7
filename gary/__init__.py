"""Gary: a container orchestrator without a control plane."""

__version__ = "0.19.0"
