"""The commands for the receivers of notifications."""
