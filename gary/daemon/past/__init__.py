"""What this host keeps on its disk for a week: usage samples, and the logs of removed containers."""
