"""Handle unknown commands: aliases and hints for Docker commands, suggestions for typos, and misplaced join tokens."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from typing import Any, cast

from typer import BadParameter
from typer.core import TyperGroup

from gary.cli.command_table import GROUPS, LISTED, CommandTable
from gary.cli.exit_codes import BAD_INPUT, fail
from gary.text.printable import printable
from gary.text.shell_commands import shell_command

UsageError: Any = BadParameter.__base__
"""The base class of usage errors, which Typer does not export."""
_TOKEN = re.compile(r"gary1\.[\w-]{64}")
"""Matches a join token. A host name cannot match, because its labels have at most 63 characters."""
_IRREVERSIBLE = frozenset({"expel", "rotate", "remove", "release", "restore", "leave", "uninstall"})
"""Commands that cannot be undone, and are therefore never suggested for a typo."""
_DOCKER_NOUNS = frozenset({"compose", "stack", "service", "swarm", "node", "volume"})

_ALIASES = {
    **dict.fromkeys(("ls", "list", "compose ls", "compose ps", "stack ls", "service ls"), "ps"),
    **dict.fromkeys(("inspect", "stack ps", "stack services"), "status"),
    **dict.fromkeys(("rm", "stack rm"), "remove"),
    **dict.fromkeys(("compose logs", "service logs"), "logs"),
    "node ls": "nodes",
    "volume ls": "volumes",
}
"""Docker commands that are run as the Gary command that takes the same arguments."""

_HINT_GROUPS = {
    ("up", "create", "apply", "deploy", "update"): (
        "use 'gary deploy compose.yaml' to deploy or update an application; add -d to skip waiting"
    ),
    ("down", "delete"): "use 'gary remove APP' to stop an application on all nodes; named volumes are kept",
    ("stop", "kill", "pause"): "use 'gary stop APP/SERVICE' to stop a service; named volumes are kept",
    ("start", "unpause"): "use 'gary start APP/SERVICE' to start a stopped service",
    ("scale",): "use 'gary scale APP SERVICE=N' to run N replicas",
    ("restart",): "use 'gary restart APP/SERVICE' to restart a service's containers one at a time",
    ("run",): "use 'gary run APP/SERVICE -- COMMAND' to run a command once in a new container",
    ("exec",): "use 'gary exec APP/SERVICE -- COMMAND' to run a command in a running container",
    ("attach",): "use 'gary logs APP/SERVICE -f' for the output, or 'gary exec -it APP/SERVICE -- sh' for a shell",
    ("cp",): "use 'gary cp APP/SERVICE:PATH DEST' to copy files, or swap the arguments to upload them",
    ("top",): "use 'gary exec APP/SERVICE -- ps' to list processes, or 'gary stats APP' for CPU and memory usage",
    ("stats",): "use 'gary stats APP' to show CPU and memory usage",
    ("build", "push", "pull"): "'gary deploy FILE' builds and pulls images, and copies them to the hosts",
    ("rollback", "undo"): "use 'gary rollback APP' to deploy the previous version again",
    ("stat",): "did you mean 'gary status' or 'gary stats'?",
    ("config",): "use 'gary deploy FILE --dry-run' to validate a file and see what it would change",
    ("port",): "use 'gary endpoints APP' to list the published ports",
    ("service ps", "service inspect"): "use 'gary status APP' to show all services of an application",
    ("service rm",): "remove the service from the Compose file, then run 'gary deploy FILE'",
    (
        "init",
        "swarm",
    ): "a new agent is already a one-node cluster; run 'gary invite' there, and 'gary join' on the other hosts",
    (
        "node",
        "node update",
    ): (
        "use 'gary nodes' to list the nodes, and 'gary drain' to take one out of service; to set a node's name and "
        "labels, see 'gary agent --help'"
    ),
    ("volume", "volume create"): "use 'gary volumes' to list this host's volumes; 'gary deploy FILE' creates them",
    (
        "compose",
        "stack",
        "service",
    ): "use 'gary deploy FILE' to deploy an application, and 'gary ps' or 'gary status APP' to inspect it",
}
_HINTS = {command: hint for commands, hint in _HINT_GROUPS.items() for command in commands}


class Commands(TyperGroup):
    """The root command group, which groups the help by task, and adds Docker aliases and hints for unknown commands.

    Contexts and commands are typed ``Any``, because Typer does not export their types.
    """

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands = cast(Any, CommandTable())  # Typer only reads it.

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, LISTED))
        for title, group in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in group.items()])

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        # Check this first: a usage error would echo the argument, and a token is a secret.
        if _has_stray_token(args):
            hint = (
                "pass the token with 'gary join --token TOKEN', or a file that contains it with 'gary join "
                "--token-file FILE'"
            )
            fail(BAD_INPUT, ["one of the arguments is a join token, which is not expected in that position"], hint)
        with _escaping_usage_errors():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        with _escaping_usage_errors():
            return super().invoke(ctx)

    def resolve_command(self, ctx: Any, args: list[str]) -> tuple[str | None, Any, list[str]]:
        if args[0] in self.commands:
            return super().resolve_command(ctx, args)
        typed = args[:2] if args[0] in _DOCKER_NOUNS else args[:1]
        typed_command = " ".join(typed)
        if typed_command not in _ALIASES:
            fail(BAD_INPUT, [f"unknown command {typed_command!r}"], _hint(typed))
        return super().resolve_command(ctx, [_ALIASES[typed_command], *args[len(typed) :]])


@contextlib.contextmanager
def _escaping_usage_errors() -> Iterator[None]:
    """Escape the arguments that Typer quotes in a usage error, which Typer prints itself."""
    try:
        yield
    except UsageError as error:
        if error.ctx is None or error.message != error.ctx.get_help():  # A group without arguments raises its help.
            error.message = printable(error.message)
        raise


def _has_stray_token(words: Sequence[str]) -> bool:
    for index, word in enumerate(words):
        is_in_place = "join" in words[:index] and (words[index - 1] == "--token" or word.startswith("--token="))
        if _TOKEN.search(word) and not is_in_place:
            return True
    return False


def _hint(typed: Sequence[str]) -> str:
    for candidate in (" ".join(typed), typed[-1], typed[0]):
        if candidate in _HINTS:
            return _HINTS[candidate]
    close = get_close_matches(typed[0].lower(), [name for name in LISTED if name not in _IRREVERSIBLE], 1, 0.7)
    return (
        f"did you mean '{shell_command('gary {}', close[0])}'?" if close else "run 'gary --help' to list the commands"
    )
