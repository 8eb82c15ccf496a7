"""The rules for ``Spec.restore`` in a deploy: only ``gary restore`` sets it, and it stays until it is finished."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.deployments.backups.restores import restore_of, unfinished
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.home_records import release
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Service, Spec, has_home
from gary.spec.host_data import source_of, written_data
from gary.spec.replication_faults import replication_faults, with_groups
from gary.spec.repositories import Backend, backend_of, repository, restore_source

if TYPE_CHECKING:
    from gary.core.commands.deploy.plan import DeployPlan


def check_backup_secret(spec: Spec, *, is_dry_run: bool) -> None:
    """Raise ``CommandError`` unless the secret of the spec's backup settings has what their repository needs."""
    if (backup := restore_source(spec)) is None:
        return
    secret = backup.secret
    if secret.payload is None and secret.external and is_dry_run:
        return  # A dry run does not fetch external secrets.
    try:
        repository(backup.repository, b"" if secret.payload is None else secret.payload.data or b"")
    except ValueError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), f"correct the secret {secret.name}") from error


def with_unfinished_restore(state: State, spec: Spec) -> Spec:
    """Return ``spec`` with the deployment's restore if that is unfinished, and otherwise without one."""
    if not (pending := unfinished(state)):
        return spec if spec.restore is None else replace(spec, restore=None)
    if state.original:
        message = f"cannot deploy {spec.name}: the restore of {next(iter(pending))} is not finished"
        raise CommandError(ErrorCode.CONFLICT, message, "wait for it, or give it up with 'gary remove'")
    assert state.spec is not None
    assert state.spec.backup is not None
    if spec.backup is None or spec.backup.repository != state.spec.backup.repository:
        message = f"cannot change the backup repository: the restore of {next(iter(pending))} is not finished"
        hint = f"deploy with the repository {state.spec.backup.repository}, or give up the restore with 'gary remove'"
        raise CommandError(ErrorCode.CONFLICT, message, hint)
    for slot in pending:
        old, new = state.services[service_of(slot)], spec.service(service_of(slot))
        if new is not None and (dropped := _data_names(old) - _data_names(new)):
            message = f"cannot take {min(dropped)} from {new.name}: the restore of {slot} is not finished"
            raise CommandError(ErrorCode.CONFLICT, message, "wait for it, or give it up with 'gary remove'")
    return replace(spec, restore=restore_of(state))


def _data_names(service: Service) -> set[str]:
    """The agent has not yet chosen where a relative path of the new spec is on its host."""
    return {mount.beside or source_of(mount) or mount.target for mount in written_data(service)}


def plan_restore(state: State, plan: DeployPlan, here: NodeId) -> DeployPlan:
    """No host is surveyed: the mounts were planned when the spec was first deployed, and the backup has their data.

    An application that exists keeps its groups, if the backup's settings allow them.
    """
    if state.spec is None:
        return replace(plan, home_nodes=_directory_homes(plan.spec, here))
    present = with_groups(plan.spec, {name: each.group for name, each in state.services.items() if each.replicate})
    return plan if any(replication_faults(present)) else replace(plan, spec=present)


def lost_slots(state: State, view: ClusterView, spec: Spec) -> list[Slot]:
    """Return the slots that ``spec`` restores, and that wait for a host that is down."""
    restored = sorted({slot for part in (spec.restore.parts if spec.restore else ()) for slot in part.slots})
    return [slot for slot in restored if state.spec is not None and assignment_of(state, view, slot).held]


def release_lost_slots(draft: Draft, state: State, view: ClusterView, spec: Spec, here: NodeId) -> None:
    """Let the ``lost_slots`` start elsewhere, because the restore brings their data."""
    for slot in lost_slots(state, view, spec):
        release(state, draft, slot, _directory_homes(spec, here).get(slot, ""))


def _directory_homes(spec: Spec, here: NodeId) -> dict[Slot, NodeId]:
    """Return the slots that must start ``here``, next to a directory repository, if they have no home."""
    slots = {slot for part in (spec.restore.parts if spec.restore else ()) for slot in part.slots}
    first = (f"{service.name}/1" for service in spec.services if has_home(service) and not service.constraints)
    return {slot: here for slot in first if slot in slots and _is_in_directory(spec)}


def _is_in_directory(spec: Spec) -> bool:
    return (source := restore_source(spec)) is not None and backend_of(source.repository) is Backend.DIRECTORY
