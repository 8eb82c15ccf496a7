"""This node's part in ``gary move``. ``deployments.volumes.data_moves`` has the protocol and its decisions."""
