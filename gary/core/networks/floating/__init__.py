"""This node's part in holding floating addresses. ``deployments.address_holders`` decides which node should."""
