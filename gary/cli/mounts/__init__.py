"""What ``gary deploy`` takes along: secrets, configs, and what lies beside the Compose file."""
