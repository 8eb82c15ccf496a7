"""``gary demo``: start five agents on this machine, deploy an application, kill a node, show the failover, clean up."""

from gary.cli.demo.command import add_to

__all__ = ["add_to"]
