"""The read-only Docker socket through which a reverse proxy sees the containers of its networks on all hosts."""
