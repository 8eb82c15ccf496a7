"""The adapter that finds, copies and replaces the data that services write: volumes and writable bind mounts."""
