"""The commands that report on applications and the cluster."""
