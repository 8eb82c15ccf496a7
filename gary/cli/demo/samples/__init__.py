"""The sample Compose files that ``gary demo`` deploys."""
