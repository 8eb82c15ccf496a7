"""IO for the secrets, configs and uploaded files that containers mount."""
