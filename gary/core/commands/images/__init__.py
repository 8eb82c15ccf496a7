"""Resolves the image tags of a deploy to digests and IDs."""
