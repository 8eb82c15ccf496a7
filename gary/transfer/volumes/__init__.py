"""Transfer the data of services with rsync."""
