"""This host's containers, whatever their deployment: their start, and what outlasts a deployment or a replica."""
