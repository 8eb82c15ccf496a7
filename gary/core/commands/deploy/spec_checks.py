"""The checks that a spec passes before it becomes a generation, whether a command or Gary itself has made it.

``add_generation`` takes only a ``CheckedSpec``, and only ``check_spec`` creates one. To add a check, add it to
``CHECKS``. It may ask other nodes, but must change nothing. What depends on one host is checked before each start
instead; see ``launch_gate``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from gary.core.commands.command import Command
from gary.core.commands.deploy import replication_check
from gary.core.commands.deploy.data_check import check_data_stays_reachable
from gary.core.commands.deploy.database_check import check_databases_stay
from gary.core.commands.deploy.given_spec import check_isolation, check_shared_use, limited
from gary.core.commands.deploy.global_limit import check_global_limit
from gary.core.commands.deploy.needs_check import check_needs
from gary.core.commands.deploy.restored_specs import check_backup_secret
from gary.core.commands.deploy.start_check import check_start
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.core.deployments.volumes.chosen_locations import with_locations
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_places import stored_data
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Spec, SpecError, encode, fingerprint
from gary.spec.faults import all_faults, route_clashes


@dataclass(frozen=True, slots=True)
class _Change:
    """``state`` is the deployment's at the start of the checks. They add to ``notes`` and ``warnings``."""

    here: CommandedNode
    deployment: Deployment | None
    state: State
    command: Command | None
    earlier: Sequence[Spec]
    locations: Sequence[VolumeClaim]
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def is_edit(self, *commands: Operation) -> bool:
        """Whether Gary makes the change, or a deploy, a rollback or one of ``commands``. A drill has no limits."""
        by = (ops.DEPLOY, ops.ROLLBACK, *commands)
        return not self.state.drill and (self.command is None or self.command.operation in by)

    def has_flag(self, name: str) -> bool:
        return self.command is not None and self.command.has_flag(name)


async def check_spec(
    here: CommandedNode,
    command: Command | None,
    deployment: Deployment | None,
    spec: Spec,
    *,
    earlier: Sequence[Spec] = (),
    base: Generation | None = None,
    locations: Sequence[VolumeClaim] = (),
) -> CheckedSpec:
    """Return ``spec`` as the deployment's next or first one. Raises ``CommandError``.

    Without a ``command``, Gary makes the change by itself. A refusal that the current spec gets too does not count
    then, because nobody is there to remove its cause. ``earlier``: the specs from which such a change takes services
    back. ``locations``: where the command has found data.

    A merge is checked as a change of the head ``base``. The ``earlier`` specs are then those of its heads. Their
    commands have settled what concerns only this application, so such a refusal does not count if a head gets it too.
    """
    state = State() if deployment is None else deployment.state
    change = _Change(here, deployment, replace(state, followed=base) if base else state, command, earlier, locations)
    if command is not None and command.operation not in (ops.DRILL, ops.DRILL_SNAPSHOT):
        spec = limited(here, command, deployment, spec)
    for check in () if base and spec == state.specs[base] else CHECKS:
        try:
            await check(change, spec)
        except CommandError as error:
            merged = earlier if base and check not in (_floating_addresses, _shared_use) else ()
            if command is not None or not await _is_known(error, check, change, merged):
                raise
    current = here.deployments.get(here.enrolment.id_of(spec.name))
    if current is not deployment or (current is not None and current.state.effective != state.effective):
        message = f"cannot change {spec.name}: it has just been changed"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")
    return CheckedSpec(spec, tuple(change.notes), tuple(change.warnings))


async def _is_known(
    refusal: CommandError, check: Callable[[_Change, Spec], Awaitable[None]], change: _Change, merged: Sequence[Spec]
) -> bool:
    """Whether the current spec, or one of the ``merged`` ones, gets the same refusal."""
    assert change.state.spec is not None
    for spec in merged or (change.state.spec,):
        try:
            await check(replace(change, earlier=merged), spec)
        except CommandError as error:
            if error.message == refusal.message:
                return True
    return False


async def _isolation(change: _Change, spec: Spec) -> None:
    check_isolation(change.state, spec)


async def _settings(change: _Change, spec: Spec) -> None:
    """A command's spec was validated where it was parsed or derived, with hints that suit the command."""
    state = change.state
    if change.command is not None or state.spec is None:
        return
    try:
        encode(spec)
    except SpecError as error:
        raise CommandError(ErrorCode.REFUSED, f"the resulting spec {error.reason}") from error
    known = {fault.reason for each in (state.spec, *change.earlier) for fault in all_faults(each, stored_data(state))}
    for fault in all_faults(spec, stored_data(state)):
        if fault.reason not in known:
            raise CommandError(ErrorCode.REFUSED, fault.reason)
    versions = {name: fingerprint(each) for name, each in state.services.items() if change.earlier}
    back = {
        each.name: each for each in spec.services if change.earlier and fingerprint(each) != versions.get(each.name)
    }
    for cause, _ in route_clashes(back.values(), (each for each in spec.services if each.name not in back)):
        raise CommandError(ErrorCode.REFUSED, cause)


async def _limits_of_keys(change: _Change, spec: Spec) -> None:
    """``limited`` has applied these to a command."""
    here, state = change.here, change.state
    if change.command is None and (state.grants or here.key_access.all_cluster_deployers()):
        from gary.core.commands.access.confinement import check_automatic

        check_automatic(here, state, spec, change.earlier)


async def _shared_use(change: _Change, spec: Spec) -> None:
    if not spec.drill:
        await check_shared_use(change.here, change.command, change.deployment, change.state, spec)


async def _floating_addresses(change: _Change, spec: Spec) -> None:
    """A restore is not refused. While the original still has the address, the restored application waits for it."""
    if change.is_edit() and any(each.floating_addresses for each in spec.services):
        from gary.core.commands.deploy.address_check import check_addresses

        await check_addresses(change.here, change.here.enrolment.id_of(spec.name), spec)


async def _backup_secret(change: _Change, spec: Spec) -> None:
    if change.is_edit(ops.RESTORE):
        check_backup_secret(spec, is_dry_run=change.has_flag("dry_run"))


async def _hosts(change: _Change, spec: Spec) -> None:
    here = change.here
    if change.is_edit(ops.RESTORE):
        rooms = [room for node in here.cluster.alive if (room := here.cluster.room(node))]
        change.warnings.extend(check_global_limit(change.state.spec, spec, rooms))
    if change.is_edit(ops.SCALE):
        change.notes.extend(await check_needs(here, change.state, spec, is_dry_run=change.has_flag("dry_run")))


async def _start(change: _Change, spec: Spec) -> None:
    """A rollback and a restore are not refused, because their specs cannot be edited."""
    if change.command is not None and change.command.operation is ops.DEPLOY and change.is_edit():
        await check_start(change.here, change.state, spec, must_fit=change.has_flag("must_fit"))


async def _databases_in_containers(change: _Change, spec: Spec) -> None:
    """A restore and a restart call ``check_containers_stay`` themselves."""
    if change.state.spec and change.is_edit(ops.SCALE) and not change.has_flag("new_data"):
        check_databases_stay(change.state, spec, change.here.cluster.display_name)


async def _data(change: _Change, spec: Spec) -> None:
    """A restore is never refused, because it may have to run on the only host that is left."""
    here, state = change.here, change.state
    if not (change.is_edit() or (change.is_edit(ops.SCALE) and replication_check.newly_replicated(state.spec, spec))):
        return
    replication_check.check_separate_homes(state, spec)
    check_data_stays_reachable(here, with_locations(state, change.locations), spec)
    replication_check.check_exclusions(state.spec, spec)
    rooms = replication_check.participants(map(here.cluster.profile, sorted(here.cluster.alive)))
    replication_check.check_failover_possible(state.spec, spec, rooms)


CHECKS: Final = (
    _isolation,
    _settings,
    _limits_of_keys,
    _floating_addresses,
    _backup_secret,
    _hosts,
    _start,
    _shared_use,
    _databases_in_containers,
    _data,
)
"""No check that waits may follow ``_shared_use``, which counts the containers of previews."""
