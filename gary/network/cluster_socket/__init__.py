"""The read-only Docker socket through which a reverse proxy sees the containers of its networks on all hosts.

A proxy drops the routes that a listing lacks, and caddy-docker-proxy drops all of them after an error. So it never gets
an incomplete list:

- The agent and a server process both hold the socket open. If it is lost, the container is recreated, because it mounts
  the socket's inode.
- The server keeps the last listing until the agent has synced all of the proxy's networks and heard from their hosts.
- A removed container can still be inspected for a moment, and a new subscription gets the events of the latest changes.
"""
