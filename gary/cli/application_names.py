"""Which application is meant when its name is left out, is in capitals, or is that of a service."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from gary.cli.client import Client, brief_status
from gary.cli.exits import BadInput
from gary.core.commands.node_names import listed
from gary.errors import CommandError, ErrorCode

SEARCHED_MAX = 20
"""Among more applications no service is looked for: each one takes a question."""


def application(agent: Client, typed: str | None) -> str:
    """The name that was typed, else that of the only application in view. Raises ``BadInput`` if there is no such."""
    if typed is not None:
        return typed.lower()
    names = applications(agent)
    if not names:
        raise BadInput("no application is in view", hint="'gary deploy FILE' runs one")
    if len(names) > 1:
        raise BadInput(f"there are {len(names)} applications", hint=f"say which one: {listed(names)}")
    return names[0]


def owners(agent: Client, service: str) -> list[str]:
    """The applications that have a service of that name; none if an application itself is called so."""
    names = applications(agent)
    if service in names or len(names) > SEARCHED_MAX:
        return []
    return [name for name in names if service in (row["name"] for row in brief_status(agent, name)["services"])]


@contextlib.contextmanager
def telling_services_apart(agent: Client, name: str, command: str) -> Iterator[None]:
    """If the body finds no application ``name``, and a service is called so, the error says what to type.

    In ``command``, APP stands for the service's application.
    """
    try:
        yield
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        try:
            found = owners(agent, name)
        except CommandError as other:
            raise error from other
        if not found:
            raise
        hint = f"{name} is a service of {listed(found)}: {command.replace('APP', found[0])}"
        raise CommandError(error.code, error.message, hint) from error


def applications(agent: Client) -> list[str]:
    rows = agent.call("ps").get("deployments", ())
    return [row["name"] for row in rows if not row.get("network") and not row.get("secret")]
