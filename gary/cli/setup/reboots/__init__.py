"""``gary setup --reboot``: reboot the hosts of a cluster, one at a time."""
