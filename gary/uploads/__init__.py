"""Prepare the host files that containers mount: secrets, configs and uploaded relative bind mounts."""
