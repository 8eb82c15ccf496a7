"""The subcommands of ``gary``, one module each, with their arguments and help texts.

``gary demo`` is in ``gary.cli.demo``. Modules import what is slow to load inside the command, so that ``gary`` starts
fast.

These modules do not use ``from __future__ import annotations``: Typer would compile each annotation several times.
"""
