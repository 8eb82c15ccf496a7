"""IO for private networks, floating addresses and the sockets of proxies."""
