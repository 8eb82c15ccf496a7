"""Read the state of rolling updates and rollbacks from a deployment's status, and format it for display."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import StatusReply


def lines(status: StatusReply) -> list[str]:
    """Return a line for each service's rolling update, with its state and the reason, and one about mixed versions."""
    updates = [
        f"{update['service']} {update['state']}" + (f": {update['reason']}" if update["reason"] else "")
        for update in status["updates"]
    ]
    services: dict[int, list[str]] = {}
    for row in status.get("mixed_versions", ()):
        services.setdefault(row["generation"], []).append(row["service"])
    mix = "; ".join(f"{', '.join(names)} at generation {number}" for number, names in sorted(services.items()))
    fix = shell_command("to return all services to one release, run: gary rollback {}", status["name"])
    return [*updates, f"versions are mixed: {mix}", fix] if mix else updates


def are_in_progress(status: StatusReply) -> bool:
    """Whether a rolling update is in progress, including while it waits for a delay or monitors a new container."""
    return any(update["under_way"] for update in status["updates"])


def crashed(status: StatusReply) -> list[str]:
    """Return the services whose update a crash has paused."""
    return [each["service"] for each in status["updates"] if each["state"] == "paused" and each.get("has_crashed")]


def was_rolled_back(status: StatusReply, stamp: str | None) -> bool:
    """Whether the deploy identified by ``stamp`` failed and was rolled back."""
    return bool(stamp) and status["rolled_back_from"] == stamp


def rollback_message(app: str, status: StatusReply, evidence: Sequence[str] = ()) -> list[str]:
    """Return the error's lines for an update that was rolled back. ``evidence`` holds the failed containers' logs."""
    details = (f"  {line}" for line in lines(status))
    command = shell_command("gary status {}", app)
    fix = (
        f"The deployment's state is now '{status['state']}'; see '{command}'. The next deploy retries "
        "the update, even with the same file."
    )
    return [f"{app}: the update failed.", *details, *evidence, fix]
