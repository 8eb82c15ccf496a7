"""Plans the bind mounts of a deploy."""
