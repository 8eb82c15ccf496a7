"""This node's part in ``gary move``. ``gary.core.deployments.data_moves`` has the protocol and its decisions."""
