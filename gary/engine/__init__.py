"""A blocking client for the API of Docker and Podman, with ``exec``. It needs only the standard library."""
