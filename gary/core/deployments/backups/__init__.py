"""What a deployment's document says about its backups and restores."""
