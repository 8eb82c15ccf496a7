"""The files of this host that containers mount: secrets, configs, and what lay beside a Compose file."""
