"""Keep copies of services' data on other nodes, and start the services from a copy when their home node is lost."""
