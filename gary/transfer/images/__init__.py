"""Store, export and transfer images and uploaded files."""
