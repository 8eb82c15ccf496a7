"""Decide which images and files this node needs, and from which registry or peer to download them."""
