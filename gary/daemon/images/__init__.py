"""IO for images and large uploaded files."""
