"""``gary demo``: start five agents on this machine, deploy an application, kill a node, show the failover, clean up."""

import typer

from gary.cli.demo.command import demo

__all__ = ["add_to"]


def add_to(app: typer.Typer) -> None:
    """Add ``gary demo`` to another program's command line."""
    demo.add_to(app)
