"""Choose the services of the file to deploy, by their profiles and ``--service``, and wait only for those."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client, brief_status
from gary.cli.exit_codes import BadInput
from gary.compose import Application
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import DEFAULT_NETWORK, Service
from gary.spec.hooks import hooks_of
from gary.spec.host_data import is_within
from gary.spec.revisions import revised
from gary.spec.stops import needed_by, with_needed
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.status import StatusReply


def select(
    application: Application, names: Collection[str], agent: Client, *, with_deps: bool
) -> tuple[Application, list[str]]:
    """Return the part of ``application`` to send, and the services in it to deploy if not all. Raises ``GaryError``."""
    if not names:
        _check_none_is_deployed(application, agent)
        return application, []
    spec, bases = application.spec, {build.service: build.bases for build in application.builds}
    for name in (name for name in names if spec.service(name) is None):
        known = ", ".join(sorted(application.skipped.union(each.name for each in spec.services)))
        raise BadInput(f"cannot deploy {name!r}: no such service", hint=f"available services: {known}")

    def needs(service: Service) -> Iterable[str]:
        return *hooks_of(spec, [service.name]), service.address_claim, *(needed_by(service) if with_deps else ())

    def refers_to(service: Service) -> Iterable[str]:
        """A relative path in or around another service's data is no mere upload, so that service counts too."""
        paths = [mount.source for mount in service.mounts if mount.beside]
        data = ((each.name, m.source) for each in spec.services for m in each.mounts if m.beside and not m.read_only)
        writers = (name for name, path in data if any(is_within(path, own) or is_within(own, path) for own in paths))
        return *needs(service), *needed_by(service), *bases.get(service.name, ()), *writers

    selected = with_needed(spec, names, needs) - {""}
    built, sent = with_needed(spec, selected, lambda s: bases.get(s.name, ())), with_needed(spec, selected, refers_to)
    spec = revised(spec, lambda each: each if each.name in selected else replace(each, files=()))
    services = tuple(each for each in spec.services if each.name in sent)
    joined = {name for each in services for name in each.networks or (DEFAULT_NETWORK,)}
    spec = replace(spec, services=services, networks=tuple(each for each in spec.networks if each.name in joined))
    builds = tuple(each for each in application.builds if each.service in built)
    return replace(application, spec=spec, builds=builds), sorted(selected)


def _check_none_is_deployed(application: Application, agent: Client) -> None:
    """Raise ``CommandError`` if a skipped service is deployed, unless it is stopped or a job that has completed.

    Compose leaves such containers running. A deploy replaces the whole application, so it would remove them.
    """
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


def narrowed(agent: Client, deploy: DeployReply, status: StatusReply) -> StatusReply:
    """Return the status of only the services that ``deploy`` has selected."""
    names, own = deploy["services"], status.copy()
    own["services"] = [row for row in status["services"] if row["name"] in names]
    own["slots"] = [row for row in status["slots"] if row["service"] in names]
    own["updates"] = [row for row in status["updates"] if row["service"] in names]
    own["rolled_back_from"] = status["rolled_back_from"] if own["updates"] else None
    unready = {row["name"] for row in status["services"] if min(row["healthy"], row["updated"]) < row["wanted"]}
    unready |= {row["service"] for row in status["slots"] if row.get("job") not in (None, "completed", "scheduled")}
    unready |= {row["service"] for row in status["updates"]}
    if unready and unready.isdisjoint(names):  # If all run, the state has another cause, such as missing copies.
        own["state"] = "whole"
    if status["generation"] > deploy["generation"] and _is_still_deployed(agent, deploy):
        own["generation"], own["stamp"] = deploy["generation"], deploy.get("stamp", "")
    return own


def _is_still_deployed(agent: Client, deploy: DeployReply) -> bool:
    """Whether it was not overridden, and later generations have left its services alone."""
    for row in agent.call(ops.HISTORY, app=deploy["name"])["generations"]:
        if row["stamp"] == deploy["stamp"] if "stamp" in deploy else row["generation"] == deploy["generation"]:
            return not row["overridden_by"]
        if row["action"] != "merge" and any(each["service"] in ("", *deploy["services"]) for each in row["changes"]):
            break
    return False
