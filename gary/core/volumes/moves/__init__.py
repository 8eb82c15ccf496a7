"""This node's part in ``gary move``. ``gary.core.deployments.volumes.data_moves`` has the protocol and its decisions."""
