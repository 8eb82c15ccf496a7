"""The user's checks: commands that run in both instances, and the rule by which they pass."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.backups.job import Job
from gary.core.commands.command import Command
from gary.core.commands.containers.container_streams import find_replica, running_container
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.deployment import Deployment
from gary.core.io.backup_requests import RunCheck
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.protocol import operations as ops
from gary.spec import Spec

if TYPE_CHECKING:
    from gary.protocol.replies.drills import RunCheckReply

CHECKS_MAX = 16
_NOTHING = re.compile(r"|null|none|\[\]|\{\}|\(nil\)|\(empty [a-z ]+\)", re.IGNORECASE)
"""What database clients print for no data."""
_WORD = re.compile(r"""[^\s,;|="'()\[\]{}]+""")
_COUNT = re.compile(r"(?:.*[^0-9]:)?(0|[1-9][0-9]*)|:(0|[1-9][0-9]*)")
"""A word that is a whole number, possibly after a label such as ``rows:``. A part of a time or a version is none."""


@dataclass(frozen=True, slots=True)
class Check:
    """``service`` is SERVICE or SERVICE/INDEX."""

    service: str
    command: Sequence[str]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a check has printed in one instance, or else the ``error`` with which it has failed."""

    output: str = ""
    error: str = ""


def parse_checks(given: Sequence[object]) -> list[Check]:
    """Raises ``CommandError``."""
    if len(given) > CHECKS_MAX:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid checks: expected at most {CHECKS_MAX}")
    return list(map(_parse, given))


def _parse(given: object) -> Check:
    match given:
        case {"service": str(service), "command": [_, *_] as words} if all(isinstance(word, str) for word in words):
            return Check(service, list(map(str, words)))
    raise CommandError(ErrorCode.BAD_REQUEST, "invalid check: expected a service, and a command as a list of strings")


def check_services_run(checks: Sequence[Check], spec: Spec) -> None:
    """Raise ``CommandError`` if a check names a service that the drill with ``spec`` does not have."""
    names = sorted(service.name for service in spec.services)
    if unknown := {service_of(check.service) for check in checks}.difference(names):
        message = f"invalid check: the drill has no service {min(unknown)!r}"
        raise CommandError(ErrorCode.BAD_REQUEST, message, f"it has {listed(names)}")


def failure_of(drill: Outcome, live: Outcome) -> str:
    """Return why a check has not passed, or an empty string.

    The drill's data is older, so the outputs may differ. But the drill must not have nothing where the original has
    something. If the numbers cannot be paired, it must not have more zeros than the original.
    """
    if drill.error:
        return drill.error
    if _NOTHING.fullmatch(drill.output.strip()) and not _NOTHING.fullmatch(live.output.strip()):
        return "it printed nothing, unlike in the original"
    own, others = _counts(drill.output), _counts(live.output)
    if not own and set(others) - {"0"}:
        return "it printed no number, unlike in the original"
    if len(own) != len(others):
        return "it printed 0, and the original did not" if own.count("0") > others.count("0") else ""
    lost = [other for count, other in zip(own, others, strict=True) if count == "0" != other]
    return f"it printed 0 where the original has {lost[0]}" if lost else ""


def _counts(output: str) -> list[str]:
    return [found[1] or found[2] for found in map(_COUNT.fullmatch, _WORD.findall(output)) if found]


async def outcome_of(here: CommandedNode, check: Check, deployment: Deployment, timeout_s: float) -> Outcome:
    try:
        replica = find_replica(here, deployment, check.service)
        arguments = {"deployment": deployment.id, "slot": replica.slot, "command": check.command}
        return Outcome(str((await here.tasks.call(replica.node, ops.RUN_CHECK, arguments, timeout_s)).get("output")))
    except CommandError as error:
        return Outcome(error=error.message)


async def run(here: CommandedNode, command: Command, deployment: Deployment) -> RunCheckReply:
    """Run a check in a container on this node."""
    slot, job = command["slot"], Job(here)
    container = running_container(here, deployment, slot)
    if deployment.state.drill is None:
        here.events.tell("exec", f"a drill ran a check in {slot}", deployment=deployment.name, slot=slot)
    with job.running():
        return {"output": await here.tasks.io(RunCheck(job.id, container.id, tuple(command["command"])))}
