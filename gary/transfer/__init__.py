"""Images and other content on this host, and their way between hosts."""
