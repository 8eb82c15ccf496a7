"""Declare the subcommands of ``gary``. ``command_table`` finds each one by its name in its module."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import typer

from gary.cli.connection.client import MISREADINGS
from gary.cli.exit_codes import reports_errors
from gary.cli.options import CLIENT


class Subcommand(NamedTuple):
    """A function whose parameters are the command's arguments. ``settings`` are those of ``Typer.command``."""

    name: str
    run: Callable[..., None]
    examples: Sequence[str]
    settings: dict[str, Any]

    def add_to(self, app: typer.Typer) -> None:
        app.command(self.name, epilog=_epilog(self.examples), **self.settings)(self.run)


class Group(NamedTuple):
    """A command with subcommands of its own, such as ``gary secret``."""

    name: str
    help: str
    examples: Sequence[str]
    subcommands: Sequence[Subcommand]

    def add_to(self, app: typer.Typer) -> None:
        group = typer.Typer(
            help=self.help,
            no_args_is_help=True,
            suggest_commands=False,
            rich_markup_mode=None,
            epilog=_epilog(self.examples),
        )
        for each in self.subcommands:
            each.add_to(group)
        app.add_typer(group, name=self.name)


def subcommand(*examples: str, name: str = "", **settings: Any) -> Callable[[Callable[..., None]], Subcommand]:
    """Declare a command that reports its errors and ends its help with ``examples``.

    Its name defaults to the function's, with dashes for underscores.
    """

    def declare(run: Callable[..., None]) -> Subcommand:
        return Subcommand(
            name or run.__name__.replace("_", "-"), reports_errors(_blaming_responses(run)), examples, settings
        )

    return declare


def _blaming_responses(run: Callable[..., None]) -> Callable[..., None]:
    """If the command fails because of a malformed response, report that response instead of a traceback."""

    @functools.wraps(run)
    def blaming(*given: Any, **arguments: Any) -> None:
        try:
            run(*given, **arguments)
        except MISREADINGS:
            if "context" in arguments and (agent := arguments["context"].meta.get(CLIENT)):
                agent.check_responses()
            raise

    return blaming


def _epilog(examples: Sequence[str]) -> str:
    r"""Format example command lines for the end of a help text. The marker ``\b`` stops typer from wrapping them."""
    return "\b\nExample:\n" + "\n".join(f"  {line}" for line in examples) if examples else ""
