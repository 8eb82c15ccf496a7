"""Store images and uploaded files on this host, and transfer them between hosts without a registry."""
