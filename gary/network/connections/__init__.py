"""Find and reset the TCP connections whose other end is gone."""
