"""What commands report about private networks."""
