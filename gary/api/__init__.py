"""The agent's HTTP API on a Unix socket: routes, access control, per-client limits and Prometheus metrics."""
