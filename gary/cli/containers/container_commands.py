"""Parse the command line of a subcommand that takes a container's command, and its environment variables."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand

from gary.cli.exit_codes import BadInput
from gary.text.printable import is_utf8

Env = Annotated[
    list[str] | None,
    typer.Option("--env", "-e", metavar="NAME[=VALUE]", help="Set an environment variable. Repeatable."),
]
EnvFile = Annotated[
    list[Path] | None, typer.Option(metavar="FILE", help="Read environment variables from a file. Repeatable.")
]
"""The flag has the parameter's name: ``--env-file`` in ``gary exec``, and ``--env-from-file`` in ``gary run``."""
User = Annotated[
    str | None, typer.Option("--user", "-u", metavar="USER[:GROUP]", help="Run as this user, by name or ID.")
]
Workdir = Annotated[
    str | None, typer.Option("--workdir", "-w", metavar="DIR", help="Working directory in the container.")
]


class TakesCommand(TyperCommand):
    """A subcommand whose second argument begins a command. As with Docker, the options after it belong to that command.

    The context is typed ``Any``, because Typer does not export its type.
    """

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = [option for option in self.params if option.param_type_name == "option"]
        with_value = {name for option in options if not getattr(option, "is_flag", False) for name in option.opts}
        position = arguments = 0
        while position < len(args) and (word := args[position]) != "--":
            if not word.startswith("-") and (arguments := arguments + 1) == 2:
                return super().parse_args(ctx, [*args[:position], "--", *args[position:]])
            position += 1 + _awaits_value(word, with_value)
        return super().parse_args(ctx, args)


def _awaits_value(word: str, with_value: set[str]) -> bool:
    """Whether the next word is the value of an option in ``word``, which may be several letters such as ``-itu``."""
    if word.startswith("--") or not word.startswith("-"):
        return word in with_value
    return next((at for at, letter in enumerate(word) if f"-{letter}" in with_value), None) == len(word) - 1


def environment(files: Iterable[Path], entries: Iterable[str]) -> list[str]:
    """Return ``NAME=VALUE`` for the values of ``--env-file`` and ``--env``. A bare NAME takes its value from here."""
    values: dict[str, str] = {}
    for entry in (*(line for file in files for line in _lines(file)), *entries):
        name, equals, value = entry.partition("=")
        if not name or any(map(str.isspace, name)):
            raise BadInput("invalid environment variable: expected NAME=VALUE or NAME, without spaces in NAME")
        if equals or name in os.environ:
            values[name] = value if equals else os.environ[name]
    found = [f"{name}={value}" for name, value in values.items()]
    check_text("environment variable", found)
    return found


def check_text(what: str, texts: Iterable[str]) -> None:
    """Raise ``BadInput`` for text that the engine's API would alter. The error omits the text, which may be secret."""
    if not all(is_utf8(text) and "\0" not in text for text in texts):
        raise BadInput(f"invalid {what}: expected UTF-8 text without null characters")


def _lines(file: Path) -> Iterator[str]:
    try:
        text = file.read_text(encoding="utf-8-sig", errors="surrogateescape")
    except OSError as error:
        raise BadInput(f"cannot read {file}: {error.strerror}") from error
    return (line for line in map(str.lstrip, text.split("\n")) if line and not line.startswith("#"))
