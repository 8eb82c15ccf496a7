"""The commands that list, move, release and accept the data of services."""
