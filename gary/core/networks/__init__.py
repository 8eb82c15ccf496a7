"""This host's private networks, its tunnel and its sockets for proxies."""
