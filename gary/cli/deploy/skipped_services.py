"""Protect the deployed services whose profiles a deploy does not activate.

Compose leaves their containers running. A deploy replaces the whole application, so it would remove them.
"""

from __future__ import annotations

from gary.cli.connection.client import Client, brief_status
from gary.compose import Application
from gary.model.errors import CommandError, ErrorCode
from gary.text.shell_commands import shell_command


def check_none_is_deployed(application: Application, agent: Client) -> None:
    """Raise ``CommandError`` if a skipped service is deployed, unless it is stopped or a job that has completed."""
    if not application.skipped:
        return
    app = application.spec.name
    try:
        status = brief_status(agent, app)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return
    active = {slot["service"] for slot in status["slots"] if slot.get("job") != "completed"}
    active -= {service["name"] for service in status["services"] if service["stopped"]}
    if names := sorted(application.skipped & active):
        stop = shell_command("gary stop {}", [f"{app}/{name}" for name in names])
        message = f"cannot deploy {app}: that would remove {', '.join(names)}, whose profile is not active"
        hint = f"to keep the services, add their --profile; to remove them, first run: {stop}"
        raise CommandError(ErrorCode.REFUSED, message, hint)
