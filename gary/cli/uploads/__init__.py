"""The files that ``gary deploy`` uploads: secrets, configs, and bind mounts with a relative path."""
