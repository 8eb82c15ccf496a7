"""Gives an external secret's origin to an operator, and its value to the specs that use it.

Each external secret is stored as a deployment of its own, so setting a secret is a deploy.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held, to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.generations.external_secret_values import Value, origin_of, origins, with_secret_values
from gary.core.tasks import TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation
from gary.protocol import operations as ops
from gary.spec import Spec, SpecError
from gary.spec.external import PREFIX, SecretChoice, external_files, restored_values
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import SecretReply

LOOK_AGAIN_S = 0.1
LOOKS_PER_ASK = 10
LOOKS_MAX = 80


async def secret(here: CommandedNode, command: Command, deployment: Deployment) -> SecretReply:
    """Reply with the origin that a spec needs to use this secret. Any operator of the secret may use it."""
    if deployment.state.value is None:
        message = f"{deployment.name!r} is not a secret"
        raise CommandError(ErrorCode.CONFLICT, message, f"secrets are stored under the name {PREFIX}NAME")
    deployment.evaluate(here.clock.now)  # Writes the seed, if a key has only just lost access.
    effective, tokens = deployment.state.effective, here.secrets.access(deployment.document).tokens
    if effective is None or not tokens:
        raise CommandError(ErrorCode.UNAVAILABLE, f"{here.settings.name} is handing over the secret", "try again")
    return {"origin": str(replace(effective, instance=tokens[0]))}


async def with_external_secrets(here: CommandedNode, command: Command, spec: Spec) -> Spec:
    """Return ``spec`` with the values of its external secrets. Raises ``CommandError``.

    A dry run fetches no secrets and uses only those that are already on this node.
    """
    if not (files := external_files(spec)):
        return spec
    for file in files:
        if origin_of(file) is None:
            message = f"invalid spec: missing the origin of the external {file.kind} {file.external!r}"
            hint = f"use 'gary deploy', or get the origin from /v1/deployments/{PREFIX}{file.external}/secret"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
    to_deploy(here, spec.name)  # Raises before fetching secrets if this node cannot deploy.
    if not command.has_flag("dry_run"):
        await _fetch(here, spec)
    current = held(here, here.enrolment.id_of(spec.name))
    if current is not None:
        _check_operators(here, spec, current)
    values = here.secrets.values(origins(spec))
    if command.operation is ops.RESTORE:
        values |= _chosen_backup_values(spec, values, command["secrets"] or {})
    spec = with_secret_values(spec, values, None if current is None else current.state.spec)
    try:
        specs.encode(spec)
    except SpecError as error:
        message = f"with its external secrets and configs added, the spec {error.reason}"
        hint = "define large secrets and configs with 'file:' in the Compose file; those are uploaded separately"
        raise CommandError(ErrorCode.BAD_REQUEST, message, hint) from error
    return spec


def _chosen_backup_values(spec: Spec, present: Mapping[str, Value], choices: Mapping[str, str]) -> dict[str, Value]:
    """Return the values that a restore keeps. As after a rollback, they stay until a secret is set or a file deployed.

    Raises ``CommandError`` if a secret has changed since the backup, and ``choices`` does not say which value to use.
    """
    kept = {}
    for name, saved in restored_values(spec).items():
        old = [payload for payload in saved if name in present and payload != present[name].payload]
        if old and choices.get(name) == SecretChoice.BACKUP:
            kept[name] = replace(present[name], payload=old[0])
        elif old and choices.get(name) != SecretChoice.PRESENT:
            message = f"cannot restore {spec.name}: the secret {name} has changed since the backup"
            raise CommandError(ErrorCode.REFUSED, message, "choose its value with --use-secret")
    return kept


def _check_operators(here: CommandedNode, spec: Spec, application: Deployment) -> None:
    """Raise ``CommandError`` if a key that has lost access to a secret could read it through the application."""
    for name, access in sorted(here.secrets.held(origins(spec)).items()):
        if keys := access.lost_operators(application.state):
            message = (
                f"cannot use the secret {name!r}: the key {keys[0]} has lost access to it, but manages {spec.name}"
            )
            revoke = shell_command("gary grant {} {} --revoke", spec.name, keys[0])
            raise CommandError(ErrorCode.REFUSED, message, f"run '{revoke}', or grant the key the secret again")


async def _fetch(here: CommandedNode, spec: Spec) -> None:
    wanted, looks = origins(spec), 0
    while missing := sorted(wanted.keys() - here.secrets.values(wanted).keys()):
        if looks >= LOOKS_MAX:
            _check_origins(here, wanted)
            message = (
                f"{here.settings.name} timed out fetching the secret {listed(missing)} from the nodes that store it"
            )
            raise TimedOut(
                message, "nothing was deployed; try again when the nodes that 'gary secret ls' lists are reachable"
            )
        if looks % LOOKS_PER_ASK == 0:
            here.secrets.ask_for(wanted.items())
        await here.tasks.sleep(LOOK_AGAIN_S)
        looks += 1


def _check_origins(here: CommandedNode, wanted: Mapping[str, Generation]) -> None:
    for name, access in sorted(here.secrets.held(wanted).items()):
        if wanted[name].instance not in access.tokens:
            message = f"the origin of the secret {name!r} is outdated, because the keys with access to it have changed"
            raise CommandError(ErrorCode.REFUSED, message, "nothing was deployed; run 'gary deploy' again")
