"""Find and read the Compose files, env files and project name that the arguments of ``gary deploy`` select."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from gary.cli.application_names import applications
from gary.cli.connection.client import Client
from gary.cli.deploy.client_proxies import proxy_variables
from gary.cli.exit_codes import BadInput
from gary.cli.images.early_connection import docker_config_file
from gary.cli.terminal import print_stderr, print_warnings
from gary.compose import Application, ComposeError, ComposeErrors, Source, read
from gary.compose.errors import Problems
from gary.compose.interpolation import Lookup
from gary.compose.sources import DEFAULT_FILES, default_env_files, default_files, variables
from gary.spec.limits import SIZE_BYTES_MAX
from gary.text.shell_commands import shell_command

_STANDARD_INPUT = Path("-")
_DISABLE_ENV_FILE = "COMPOSE_DISABLE_ENV_FILE"
_BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}
"""The words that Compose accepts in ``COMPOSE_DISABLE_ENV_FILE``."""


@dataclass(frozen=True)
class ComposeSelection:
    """The command-line arguments that select an application: Compose files, env files, profiles and name."""

    files: Sequence[Path]
    env_files: Sequence[Path]
    profiles: Sequence[str]
    name: str | None
    services: Sequence[str] = ()
    """The services that the command is for, if not all. Their profiles are active too."""
    uses_proxies: bool = True
    """Whether the containers get the proxies of Docker's client."""

    @property
    def named_env_files(self) -> Sequence[Path]:
        """The files that replace ``.env``. As in Compose, ``COMPOSE_ENV_FILES`` counts only in the environment."""
        return self.env_files or [Path(name) for name in os.environ.get("COMPOSE_ENV_FILES", "").split(",") if name]

    @cached_property
    def lookup(self) -> Lookup:
        """The variables that select the Compose files. An env file may be a pipe, so it is read only once."""
        files = default_env_files(Path()) if self.reads_dotenv and not self.files else self.named_env_files
        return variables(os.environ.get, files, Problems())

    @property
    def reads_dotenv(self) -> bool:
        """Whether Compose would read the ``.env`` files. Raises ``BadInput``."""
        if self.named_env_files:
            return False
        if (is_disabled := _BOOLEANS.get(os.environ.get(_DISABLE_ENV_FILE, "0"))) is None:
            raise BadInput(f"invalid {_DISABLE_ENV_FILE}: expected true or false")
        return not is_disabled

    @property
    def directory(self) -> Path | None:
        """The directory of the first Compose file, or None if that is standard input."""
        first = (self.files or default_files(Path(), self.lookup))[0]
        return None if first == _STANDARD_INPUT else first.parent

    def deploy_command(self, flags: Mapping[str, object]) -> str:
        """Return the shell command that deploys the same application again, with the additional ``flags``."""
        argument, merged = (self.files, ()) if len(self.files) == 1 else ((), self.files)
        options = {"-f": merged, "--env-file": self.env_files, "--profile": self.profiles, "--name": self.name}
        return shell_command("gary deploy {} {}", argument, {**options, "--service": self.services, **flags})


def read_application(choice: ComposeSelection, agent: Client) -> Application:
    """Read the selected Compose files and return the application. Raises ``BadInput`` with all errors at once."""
    warnings: list[ComposeError] = []
    proxies = proxy_variables() if choice.uses_proxies else {}
    try:
        sources = [Source(None, _read_stdin()) if path == _STANDARD_INPUT else Source(path) for path in _files(choice)]
        found = read(
            sources,
            choice.lookup,
            name=choice.name,
            env_files=None if choice.reads_dotenv else (),
            profiles=choice.profiles,
            services=choice.services,
            container_variables=proxies,
            warn=warnings.append,
        )
    except ComposeErrors as invalid:
        # Show only warnings on the same line as an error, which may explain it. Others would bury the errors.
        lines = {(error.file, error.line) for error in invalid.errors}
        print_warnings([warning for warning in warnings if (warning.file, warning.line) in lines])
        names, count = sorted({file for file, _ in lines}), len(invalid.errors)
        message = f"{', '.join(names)} {'have' if names[1:] else 'has'} {count} error{'s' if count > 1 else ''}"
        raise BadInput(f"{message}; nothing was deployed", tuple(map(str, invalid.as_told))) from invalid
    print_warnings(warnings)
    if proxies:
        print_stderr(f"note: as under Compose, the containers get the proxies in {docker_config_file()}")
    if not choice.name and found.own_name != found.spec.name:
        _check_name_from_variable(found, agent)
    return found


def _read_stdin() -> bytes:
    """Read a Compose file from stdin, up to one byte over the size limit, which is enough to reject it."""
    return sys.stdin.buffer.read(SIZE_BYTES_MAX + 1) if sys.stdin else b""


def has_default_file(choice: ComposeSelection) -> bool:
    """Whether this directory, a parent or ``COMPOSE_FILE`` has a Compose file."""
    return bool(default_files(Path(), choice.lookup))


def _files(choice: ComposeSelection) -> Sequence[Path]:
    if choice.files.count(_STANDARD_INPUT) > 1:
        raise BadInput(
            "standard input can be read only once", hint="separate the Compose files in it with a '---' line"
        )
    if choice.files:
        return choice.files
    files = default_files(Path(), choice.lookup)
    if not files:
        message = f"no Compose file found in this directory or its parents (looked for {', '.join(DEFAULT_FILES)})"
        raise BadInput(message, hint="specify the file: gary deploy FILE")
    print_stderr(f"reading {', '.join(map(str, files))}")
    return files


def _check_name_from_variable(found: Application, agent: Client) -> None:
    """Raise ``BadInput`` if ``COMPOSE_PROJECT_NAME`` would start a deployed application again, without its data."""
    new, old, running = found.spec.name, found.own_name, applications(agent)
    if new in running or old not in running:
        return
    message = f"COMPOSE_PROJECT_NAME names the application {new}, but it is already deployed as {old}"
    update, second = (shell_command("--name {}", name) for name in (old, new))
    hint = f"use {update} to update it, or {second} to start a second one with its own volumes"
    raise BadInput(message, hint=hint)
