"""The commands for keys, grants, secrets, invitations and the cluster's CA."""
