"""From the arguments of ``gary deploy`` to a spec: which files, which variables, which name."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from gary.cli.application_names import applications
from gary.cli.client import Client
from gary.cli.exits import BadInput
from gary.cli.mounts.deploy_bundle import with_host_paths
from gary.cli.output.deploy_plan import change_lines
from gary.cli.terminal import say
from gary.compose import Application, ComposeError, ComposeErrors, Source, read
from gary.compose.errors import Problems
from gary.compose.interpolation import Lookup
from gary.compose.sources import DEFAULT_FILES, default_env_files, default_files, variables
from gary.spec import Spec, to_json
from gary.spec.limits import SIZE_BYTES_MAX

_STANDARD_INPUT = Path("-")


@dataclass(frozen=True, slots=True)
class Choice:
    """What was typed to choose an application."""

    files: Sequence[Path]
    env_files: Sequence[Path]
    profiles: Sequence[str]
    name: str | None

    def words(self) -> list[str]:
        """What a deploy has to say again to mean the same."""
        is_single = len(self.files) == 1
        flags: dict[str, Sequence[object]] = {
            "-f": () if is_single else self.files,
            "--env-file": self.env_files,
            "--profile": self.profiles,
            "--name": [self.name] if self.name else (),
        }
        words = [word for flag, values in flags.items() for value in values for word in (flag, str(value))]
        return [str(self.files[0]), *words] if is_single else words


def chosen(choice: Choice, agent: Client) -> Application:
    """Raises ``BadInput`` with every error at once."""
    warnings: list[ComposeError] = []
    try:
        files, lookup = _files(choice)
        sources = [Source(None, _piped()) if one == _STANDARD_INPUT else Source(one) for one in files]
        found = read(sources, lookup, name=choice.name, profiles=choice.profiles, warn=warnings.append)
    except ComposeErrors as wrong:
        # A warning on the line of an error may be its cause. The others would hide the errors.
        lines = {(error.file, error.line) for error in wrong.errors}
        _tell([warning for warning in warnings if (warning.file, warning.line) in lines])
        names, count = sorted({file for file, _ in lines}), len(wrong.errors)
        message = f"{', '.join(names)} {'have' if names[1:] else 'has'} {count} error{'s' if count > 1 else ''}"
        raise BadInput(f"{message}; nothing was deployed", tuple(map(str, wrong.as_told))) from wrong
    _tell(warnings)
    if choice.name or found.own_name == found.spec.name:
        return found
    return replace(found, spec=_named_by_variable(found, agent))


def _piped() -> bytes:
    """One byte more than a file may have is enough to refuse it."""
    return sys.stdin.buffer.read(SIZE_BYTES_MAX + 1) if sys.stdin else b""


def _tell(warnings: Sequence[ComposeError]) -> None:
    for warning in warnings:
        say(f"warning: {warning}")


def _files(choice: Choice) -> tuple[Sequence[Path], Lookup]:
    if choice.files.count(_STANDARD_INPUT) > 1:
        raise BadInput("standard input can be read only once", hint="put a line with --- between its documents")
    problems = Problems()
    lookup = variables(os.environ.get, choice.env_files, problems)
    if not choice.files:
        lookup = variables(lookup, default_env_files(Path()), problems)
    if choice.files:
        return choice.files, lookup
    files = default_files(Path(), lookup)
    if not files:
        message = f"there is none of {', '.join(DEFAULT_FILES)} in this directory or above it"
        raise BadInput(message, hint="name the file: gary deploy FILE")
    say(f"reading {', '.join(map(str, files))}")
    return files, lookup


def _named_by_variable(found: Application, agent: Client) -> Spec:
    """Gary 0.1 did not go by ``COMPOSE_PROJECT_NAME``. What it deployed must not start again, without its data."""
    new, old, running = found.spec.name, found.own_name, applications(agent)
    if new in running or old not in running:
        return found.spec
    message = f"COMPOSE_PROJECT_NAME calls the application {new}, but {old} runs, as it is called without that"
    hint = f"--name {old} updates that one; --name {new} starts another, with volumes of its own"
    as_before = to_json(replace(with_host_paths(found), name=old))
    has_files = any(service.files for service in found.spec.services)
    if has_files or change_lines(agent.call("deploy", spec=as_before, dry_run=True, replace=True)):
        raise BadInput(message, hint=hint)
    say(f"warning: {message}: {hint}")
    return replace(found.spec, name=old)
