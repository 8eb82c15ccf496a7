"""The commands for keys, grants, secrets and the cluster's CA, and the checks of signed commands."""
