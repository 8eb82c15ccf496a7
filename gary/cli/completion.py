"""Completion in shells. Their scripts know no command: at each Tab they ask ``gary complete``."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from gary.cli.application_names import applications
from gary.cli.client import Client, brief_status
from gary.cli.exits import reports_errors
from gary.cli.key_file import default_key_file
from gary.cli.options import example
from gary.config import default_socket

PATIENCE_S = 3.0
"""An agent that hangs does not hold up the shell for longer."""
FILES = ":files"
"""In place of candidates: the shell is to complete the name of a file."""


class Shell(StrEnum):
    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


_SCRIPTS = {
    Shell.BASH: r"""_gary() {
    local line=${COMP_LINE:0:COMP_POINT} words
    read -ra words <<< "$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    mapfile -t COMPREPLY < <("${1/#\~/$HOME}" complete -- "${words[@]:1}" 2> /dev/null)
    case ${COMPREPLY[0]-} in
        :files) COMPREPLY=(); compopt -o default ;;
        "${words[-1]}") [[ ${words[-1]} == *= ]] && COMPREPLY=() ;;
        *[=/]) compopt -o nospace ;;
    esac
    return 0
}
complete -F _gary gary
""",
    Shell.ZSH: r"""#compdef gary
_gary() {
    local -a found
    found=(${(f)"$(${~words[1]} complete -- "${(@)words[2,CURRENT-1]}" "$PREFIX" 2> /dev/null)"})
    case $found[1] in
        :files) _files ;;
        *[=/]) compadd -S '' -a found ;;
        *) compadd -a found ;;
    esac
}
if [[ $funcstack[1] == _gary ]]; then _gary "$@"; else compdef _gary gary; fi
""",
    Shell.FISH: r"""function __gary_complete
    set -l words (commandline -opc)
    set -l begun (commandline -ct)
    set -l found ($words[1] complete -- $words[2..] "$begun" 2> /dev/null)
    if test "$found" = :files
        __fish_complete_path "$begun"
    else
        string join \n -- $found
    end
end
complete -c gary -f -a '(__gary_complete)'
""",
}


def add_to(app: typer.Typer) -> None:
    app.command(
        epilog=example(
            "gary completion bash > ~/.local/share/bash-completion/completions/gary",
            "gary completion zsh > /usr/local/share/zsh/site-functions/_gary",
            "gary completion fish > ~/.config/fish/completions/gary.fish",
        )
    )(completion)
    app.command(hidden=True)(complete)


def completion(shell: Annotated[Shell, typer.Argument(metavar="|".join(Shell), help="The shell.")]) -> None:
    """Print the script with which a shell completes commands and names."""
    print(_SCRIPTS[shell], end="")


@reports_errors
def complete(context: typer.Context, words: list[str]) -> None:
    """Print what the last of the words may become, one a line."""
    *before, begun = words
    place = _place_after(before, _Place(context.find_root().command, context.obj))
    for candidate in _candidates(place, begun):
        # Names come from other hosts, and bash puts them on the line unquoted.
        is_plain = all(char.isalnum() or char in "-_./=" for char in candidate)
        if candidate == FILES or (is_plain and candidate.startswith(begun)):
            print(candidate)


@dataclass
class _Place:
    """Where the cursor is: in ``command``, after its ``arguments``, perhaps at the value of ``option``."""

    command: Any
    socket: Path | None
    arguments: list[str] = field(default_factory=list)
    option: Any = None

    def parameters(self, kind: str) -> list[Any]:
        return [parameter for parameter in self.command.params if parameter.param_type_name == kind]

    @property
    def commands(self) -> dict[str, Any]:
        return getattr(self.command, "commands", {})


def _place_after(words: Sequence[str], place: _Place) -> _Place:
    for word in (part for one in words for part in (one.split("=", 1) if one.startswith("--") else [one])):
        if place.option is not None:
            if "--socket" in place.option.opts:
                place.socket = Path(word)
            place.option = None
        elif word.startswith("-"):
            with_value = (option for option in place.parameters("option") if not option.is_flag)
            place.option = next((option for option in with_value if word in option.opts), None)
        elif word in place.commands:
            place.command = place.commands[word]
        else:
            place.arguments.append(word)
    return place


def _candidates(place: _Place, begun: str) -> list[str]:
    if place.option is not None:
        return _values(place.option, place, begun)
    if begun.startswith("-"):
        options = place.parameters("option")
        return [*(word for option in options for word in (*option.opts, *option.secondary_opts)), "--help"]
    if place.commands:
        return [] if place.arguments else [name for name, command in place.commands.items() if not command.hidden]
    for index, argument in enumerate(place.parameters("argument")):
        if index == len(place.arguments) or argument.nargs < 0:
            return _values(argument, place, begun)
    return []


def _values(parameter: Any, place: _Place, begun: str) -> list[str]:
    """What a parameter may be, by how its help calls it."""
    kind = (parameter.metavar or "").removeprefix("[").rstrip("]")
    agent = Client(place.socket or default_socket(os.environ), default_key_file(os.environ), PATIENCE_S)
    if kind in ("FILE", "PATH", "DIR"):
        return [FILES]
    if kind.startswith("APP"):
        return _parts(agent, kind, begun)
    if kind == "NETWORK":
        return [row["name"] for row in agent.call("ps")["deployments"] if row.get("network")]
    if kind == "SECRET":
        return [row["secret"]["name"] for row in agent.call("ps")["deployments"] if row.get("secret")]
    if kind in ("NODE", "HOST"):
        return [row["name"] for row in agent.call("nodes")["nodes"] if row["status"] != "expelled"]
    if kind.startswith("SERVICE=N"):
        return [f"{row['name']}=" for row in brief_status(agent, place.arguments[0])["services"]]
    return kind.split("|") if "|" in kind else []


def _parts(agent: Client, kind: str, begun: str) -> list[str]:
    """Applications; after a slash their services, after another the slots, as far as ``kind`` goes."""
    app, depth = begun.partition("/")[0], begun.count("/")
    more = "/" if kind.startswith("APP/") else ""
    if depth == 0:
        return [name + more for name in applications(agent)]
    if depth > kind.count("/") or not app:
        return []
    status = brief_status(agent, app)
    if depth == 1:
        return [f"{app}/{row['name']}{more}" for row in status["services"]]
    return [f"{app}/{row['slot']}" for row in status["slots"]]
