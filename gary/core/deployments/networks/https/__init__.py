"""Check the certificates that the proxy presents for the domains of a deployment."""
