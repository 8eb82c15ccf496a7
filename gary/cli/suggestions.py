"""What people type that is no command: habits from Docker, slips of the hand, and tokens in the wrong place."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from typing import Any

from typer.core import TyperGroup

from gary.cli.exits import BAD_INPUT, fail

_TOKEN = re.compile(r"gary1\.[\w-]{64}")
"""No part of a host's name is so long."""
_FOR_GOOD = frozenset({"expel", "rotate", "remove", "release", "leave"})
"""What cannot be undone is never a guess."""
_GROUPS = frozenset({"compose", "stack", "service", "swarm", "node", "volume"})

_SAME = {
    **dict.fromkeys(("ls", "list", "compose ls", "compose ps", "stack ls", "service ls"), "ps"),
    **dict.fromkeys(("inspect", "stack ps", "stack services"), "status"),
    **dict.fromkeys(("rm", "stack rm"), "remove"),
    **dict.fromkeys(("compose logs", "service logs"), "logs"),
    "node ls": "nodes",
    "volume ls": "volumes",
}
"""These take the same arguments as a command of Gary, which is run."""

_INSTEAD = {
    ("up", "create", "run", "apply", "deploy", "update"): (
        "'gary deploy compose.yaml' runs a file, or updates what runs; with -d it does not wait"
    ),
    ("down", "delete"): "'gary remove APP' stops an application everywhere; named volumes stay",
    ("stop", "kill", "pause"): "'gary scale APP SERVICE=0' stops a service, and keeps its named volumes",
    ("start", "unpause", "scale"): "'gary scale APP SERVICE=N' runs N replicas, 'gary deploy FILE' those of the file",
    ("restart",): "'gary restart APP/SERVICE' replaces its containers one after the other",
    ("exec", "attach", "cp", "top", "stats"): "'gary status APP' says on which host a container is; use docker there",
    ("build", "push", "pull"): "'gary deploy FILE' builds and pulls images, and brings them to the hosts",
    ("rollback", "undo"): "to go back, deploy the file as it was before: 'gary deploy FILE'",
    ("config",): "'gary deploy FILE --dry-run' checks a file and says what it would change",
    ("port",): "'gary endpoints APP' lists the addresses",
    ("service ps", "service inspect"): "'gary status APP' shows all services of an application",
    ("service rm",): "take the service out of the file, then 'gary deploy FILE'",
    ("init", "swarm"): "an agent is a cluster of one: 'gary invite' there, and 'gary join' on the other hosts",
    ("node", "node update"): "'gary nodes' lists the nodes; name and labels are settings: 'gary agent --help'",
    ("volume", "volume create"): "'gary volumes' lists those of this host; 'gary deploy FILE' makes them",
    ("compose", "stack", "service"): "'gary deploy FILE' runs a file; 'gary ps' and 'gary status APP' show what runs",
}
_ADVICE = {habit: advice for habits, advice in _INSTEAD.items() for habit in habits}


class Commands(TyperGroup):
    """Gary's commands. Typer does not export the types of contexts and commands."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        # Before all else, since an error repeats the word that it is about.
        if _has_stray_token(args):
            hint = "'gary join --token TOKEN' takes the token itself, 'gary join --token-file FILE' a file with it"
            fail(BAD_INPUT, "one of the arguments is a token, and none belongs there", hint)
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> tuple[str | None, Any, list[str]]:
        if args[0] in self.commands:
            return super().resolve_command(ctx, args)
        typed = args[:2] if args[0] in _GROUPS else args[:1]
        habit = " ".join(typed)
        if habit not in _SAME:
            known = (name for name, command in self.commands.items() if not command.hidden)
            fail(BAD_INPUT, f"there is no command {habit!r}", _advice(typed, known))
        return super().resolve_command(ctx, [_SAME[habit], *args[len(typed) :]])


def _has_stray_token(words: Sequence[str]) -> bool:
    for index, word in enumerate(words):
        is_in_place = "join" in words[:index] and (words[index - 1] == "--token" or word.startswith("--token="))
        if _TOKEN.search(word) and not is_in_place:
            return True
    return False


def _advice(typed: Sequence[str], commands: Iterable[str]) -> str:
    for habit in (" ".join(typed), typed[-1], typed[0]):
        if habit in _ADVICE:
            return _ADVICE[habit]
    close = get_close_matches(typed[0].lower(), [name for name in commands if name not in _FOR_GOOD], 1, 0.7)
    return f"did you mean 'gary {close[0]}'?" if close else "'gary --help' lists the commands"
