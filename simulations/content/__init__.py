"""Simulated images and blobs, which have sizes but no bytes: registries, host caches and transfers between them."""
