"""IP addresses, network attachments, DNS names and floating addresses of a deployment."""
