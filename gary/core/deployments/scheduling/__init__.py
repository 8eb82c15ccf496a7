"""Decide which node runs each slot, find volunteers, and hand slots over."""
