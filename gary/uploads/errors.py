"""The error raised when files for a container's mounts cannot be prepared."""


class MountError(Exception):
    """A mount could not be prepared. No partial files remain, and the message never includes file contents."""
