"""List the built-in simulation scenarios, or print one of them."""

from __future__ import annotations

import argparse

from rich.table import Table

from gary.cli.terminal import print_document, print_json, show
from simulations import units
from simulations.scenarios.library import find, names


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the optional scenario name and the ``--json`` flag."""
    parser.add_argument(
        "name", nargs="?", choices=names(), metavar="NAME", help="print this scenario's TOML, to use as a template"
    )
    parser.add_argument("--json", action="store_true", help="print the list as JSON")


def run(options: argparse.Namespace) -> int:
    """Print the list of scenarios, or the file of the named one, and return 0."""
    if options.name:
        print_document(find(options.name).text)
        return 0
    scenarios = {name: find(name).read() for name in names()}
    if options.json:
        print_json(
            [{"scenario": n, "hosts": s.nodes, "for_s": s.for_s, "about": s.about} for n, s in scenarios.items()]
        )
        return 0
    table = Table("scenario", "hosts", "time", "description")
    for name, scenario in scenarios.items():
        table.add_row(name, str(scenario.nodes), units.format_duration(scenario.for_s), scenario.about)
    show(table)
    return 0
