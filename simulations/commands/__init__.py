"""The subcommands of ``gary simulate`` and ``python -m simulations``, one module each.

Each module has a docstring that is its help text, ``add_arguments(parser)``, and ``run(options)``, which returns the
exit code. Results go to stdout, and progress and errors to stderr.
"""

from __future__ import annotations

import argparse
import os
from importlib import import_module
from types import ModuleType
from typing import Any, Final, NoReturn

from gary.cli.terminal import print_stderr
from gary.text.printable import printable
from simulations.compilation import CompilationFailed, compiled, default_cache, exec_module

COMMANDS: Final = ("run", "replay", "sweep", "scenarios", "seeds", "lifeguard", "growth", "churn", "tradeoff")
COMPILED: Final = "--compiled"
DEFAULT: Final = "run"
"""The subcommand that runs if the command line names none."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Escape the arguments that a usage error quotes, because argparse prints it itself."""
        super().error(printable(message))


def _module(name: str) -> ModuleType:
    # Importing a module named ``run`` would replace this package's function ``run``.
    return import_module(f"simulations.commands.{'run_scenario' if name == DEFAULT else name}")


def parser(prog: str, name: str) -> argparse.ArgumentParser:
    """Return the argument parser of the subcommand ``name``."""
    module = _module(name)
    own: dict[str, Any] = {"prog": prog if name == DEFAULT else f"{prog} {name}"}
    about = (module.__doc__ or "").strip()
    if name == DEFAULT:
        about += (
            "\n\nOther commands: " + ", ".join(other for other in COMMANDS if other != DEFAULT) + " (each has --help)"
        )
    command_parser = _Parser(description=about, formatter_class=argparse.RawDescriptionHelpFormatter, **own)
    command_parser.add_argument(
        COMPILED, action="store_true", help="compile the simulator with mypyc (cached) to run about 1.5 times as fast"
    )
    module.add_arguments(command_parser)
    return command_parser


def run(arguments: list[str], prog: str = "python -m simulations") -> int:
    """Run the command that ``arguments`` name; returns its exit code."""
    if COMPILED in arguments:
        try:
            directory = compiled(default_cache(os.environ))
        except CompilationFailed as error:
            print_stderr(*str(error).splitlines())
            return 2
        exec_module(directory, "simulations", [argument for argument in arguments if argument != COMPILED], os.environ)
    is_named = bool(arguments) and arguments[0] in COMMANDS
    name, rest = (arguments[0], arguments[1:]) if is_named else (DEFAULT, arguments)
    options = parser(prog, name).parse_args(rest)
    code: int = _module(name).run(options)
    return code
