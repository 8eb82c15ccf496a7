"""This host's containers and logs that outlast their deployments or replicas."""
