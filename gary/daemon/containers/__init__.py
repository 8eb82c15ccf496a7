"""Watch and measure this host's containers."""
