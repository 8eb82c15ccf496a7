"""The faults that a simulation can inject into hosts, disks, networks and container engines, and operator actions."""
