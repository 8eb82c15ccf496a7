"""Resolve the APP argument when it is omitted, has capital letters, or is the name of a service."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, TypeVar

from gary.cli.connection.client import Client, brief_status
from gary.cli.exit_codes import BadInput
from gary.core.commands.node_names import listed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import SummaryReply

R = TypeVar("R")
SEARCHED_MAX = 20
"""With more applications than this, the CLI does not search them for a service name, as each takes a request."""


def application(agent: Client, typed: str | None, if_none: str = "deploy one with 'gary deploy FILE'") -> str:
    """Return the application name that the user typed, in lower case, or else the name of the only application.

    Raises ``BadInput`` if no name was typed and there is not exactly one application. ``if_none`` is its hint
    if there is none.
    """
    if typed is not None:
        return typed.lower()
    names = applications(agent)
    if not names and agent.call(ops.PS).get("withheld"):
        hint = "name the application; the error then shows the command that gives you access"
        raise BadInput("your operator key has no access to any application", hint=hint)
    if not names:
        raise BadInput("no applications found", hint=if_none)
    if len(names) > 1:
        raise BadInput(f"there are {len(names)} applications", hint=f"specify one of them: {listed(names)}")
    return names[0]


def applications_with_service(agent: Client, service: str) -> list[str]:
    """Return the applications that have a service with this name, or an empty list if an application has the name."""
    names = applications(agent)
    if service in names or len(names) > SEARCHED_MAX:
        return []
    return [name for name in names if service in (row["name"] for row in brief_status(agent, name)["services"])]


@contextlib.contextmanager
def hint_if_service_name(agent: Client, name: str, command: Callable[[str], str]) -> Iterator[None]:
    """Add a hint to a "not found" error in the ``with`` block if ``name`` is a service rather than an application.

    The hint suggests ``command(app)``, where ``app`` is the application that has the service.
    """
    try:
        yield
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        try:
            found = applications_with_service(agent, name)
        except CommandError as other:
            raise error from other
        if not found:
            raise
        hint = f"{name} is a service of {listed(found)}; try: {command(found[0])}"
        raise CommandError(error.code, error.message, hint) from error


def applications(agent: Client) -> list[str]:
    return [row["name"] for row in agent.call(ops.PS)["deployments"] if is_application(row)]


def is_application(row: SummaryReply) -> bool:
    """Whether a row of ``gary ps`` is an application, and not a shared network or an external secret."""
    return "network" not in row and "secret" not in row


def query_application(agent: Client, operation: Operation[R], app: str | None) -> R:
    name = application(agent, app)
    with hint_if_service_name(agent, name, lambda found: shell_command("gary {} {}", operation.name, found)):
        return agent.call(operation, app=name)
