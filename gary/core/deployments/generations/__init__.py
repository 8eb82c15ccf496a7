"""Record and number each generation of a deployment, and write new ones when an external secret changes."""
