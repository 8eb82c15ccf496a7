"""This node's part in ``gary move``. ``gary.core.deployments.data.data_moves`` has the protocol and its decisions."""
