"""``gary completion``: tab completion for bash, zsh and fish. The scripts call ``gary complete`` on each Tab."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from gary.cli.application_names import applications
from gary.cli.connection.agent_choice import AgentChoice
from gary.cli.connection.client import Client, brief_status
from gary.cli.options import CHOICE
from gary.cli.output.slot_labels import SlotLabels
from gary.cli.subcommands import subcommand
from gary.cli.terminal import print_document, print_stdout
from gary.protocol import operations as ops

REQUEST_TIMEOUT_S = 3.0
"""The timeout for requests during completion, so that a hung agent does not block the shell."""
FILES = ":files"
"""Printed instead of candidates to make the shell complete a file name."""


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


@subcommand(
    "gary completion bash > ~/.local/share/bash-completion/completions/gary",
    "gary completion zsh > /usr/local/share/zsh/site-functions/_gary",
    "gary completion fish > ~/.config/fish/completions/gary.fish",
)
def completion(
    shell: Annotated[Shell, typer.Argument(metavar="|".join(Shell), help="Shell to print the script for.")],
) -> None:
    """Print the tab completion script for a shell."""
    print_document(_SCRIPTS[shell])


@subcommand(hidden=True)
def complete(context: typer.Context, words: list[str]) -> None:
    """Print the completions of the last word, one per line."""
    *before, prefix = words
    cursor = _cursor_after(before, _Cursor(context.find_root().command, context.meta[CHOICE]))
    agent = cursor.choice.open(context.call_on_close, REQUEST_TIMEOUT_S)
    for candidate in _candidates(agent, cursor, prefix):
        # Names come from other hosts, and bash inserts them without quoting.
        is_plain = all(char.isalnum() or char in "-_./=" for char in candidate)
        if candidate == FILES or (is_plain and candidate.startswith(prefix)):
            print_stdout(candidate)


@dataclass
class _Cursor:
    """The cursor's position in a partly typed command line.

    It is in ``command``, after the positional ``arguments``. If ``option`` is set, it is at that option's value.
    """

    command: Any
    choice: AgentChoice
    arguments: list[str] = field(default_factory=list)
    option: Any = None

    def parameters(self, kind: str) -> list[Any]:
        return [parameter for parameter in self.command.params if parameter.param_type_name == kind]

    @property
    def commands(self) -> dict[str, Any]:
        return getattr(self.command, "commands", {})


def _cursor_after(words: Sequence[str], cursor: _Cursor) -> _Cursor:
    for word in (part for typed in words for part in (typed.split("=", 1) if typed.startswith("--") else [typed])):
        if cursor.option is not None:
            if "--socket" in cursor.option.opts:
                cursor.choice = replace(cursor.choice, socket=Path(word))
            elif "--host" in cursor.option.opts:
                cursor.choice = replace(cursor.choice, hosts=[*cursor.choice.hosts, word])
            elif "--context" in cursor.option.opts:
                cursor.choice = replace(cursor.choice, context=word)
            cursor.option = None
        elif word.startswith("-"):
            with_value = (option for option in cursor.parameters("option") if not option.is_flag)
            cursor.option = next((option for option in with_value if word in option.opts), None)
        elif word in cursor.commands:
            cursor.command = cursor.commands[word]
        else:
            cursor.arguments.append(word)
    return cursor


def _candidates(agent: Client, cursor: _Cursor, prefix: str) -> list[str]:
    if cursor.option is not None:
        return _values(agent, cursor.option, cursor, prefix)
    if prefix.startswith("-"):
        options = cursor.parameters("option")
        return [*(word for option in options for word in (*option.opts, *option.secondary_opts)), "--help"]
    if cursor.commands:
        return [] if cursor.arguments else [name for name, command in cursor.commands.items() if not command.hidden]
    for index, argument in enumerate(cursor.parameters("argument")):
        if index == len(cursor.arguments) or argument.nargs < 0:
            return _values(agent, argument, cursor, prefix)
    return []


def _values(agent: Client, parameter: Any, cursor: _Cursor, prefix: str) -> list[str]:
    """Return the possible values of an option or argument, chosen by its metavar, such as APP or NODE."""
    kind = (parameter.metavar or "").removeprefix("[").rstrip("]")
    if kind in ("FILE", "PATH", "DIR"):
        return [FILES]
    if kind.startswith("APP"):
        return _parts(agent, kind, prefix)
    if kind == "NETWORK":
        return [row["name"] for row in agent.call(ops.PS)["deployments"] if row.get("network")]
    if kind == "SECRET":
        return [row["secret"]["name"] for row in agent.call(ops.PS)["deployments"] if row.get("secret")]
    if kind in ("NODE", "HOST"):
        return [row["name"] for row in agent.call(ops.NODES)["nodes"] if row["status"] != "expelled"]
    if kind.startswith("SERVICE=N"):
        return [f"{row['name']}=" for row in brief_status(agent, cursor.arguments[0])["services"]]
    return kind.split("|") if "|" in kind else []


def _parts(agent: Client, kind: str, prefix: str) -> list[str]:
    """Complete the current part of ``APP/SERVICE/INDEX``, with at most as many parts as the metavar ``kind`` has."""
    app, depth = prefix.partition("/")[0], prefix.count("/")
    more = "/" if kind.startswith("APP/") else ""
    if depth == 0:
        return [name + more for name in applications(agent)]
    if depth > kind.count("/") or not app:
        return []
    status = brief_status(agent, app)
    if depth == 1:
        return [f"{app}/{row['name']}{'' if '[' in kind else more}" for row in status["services"]]
    labels = SlotLabels(lambda: agent.call(ops.NODES))
    return [labels.rename(f"{app}/{row['slot']}") for row in status["slots"]]
