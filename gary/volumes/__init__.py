"""Find, copy and replace the data that services write on this host: volumes and writable bind mounts."""
