"""Handles ``gary scale``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy.generations import change
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import stored_data
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec, SpecError
from gary.spec.changes import scaled
from gary.spec.replica_data import divided_data_faults
from gary.spec.replication_faults import with_groups
from gary.spec.stops import started
from gary.spec.tie_faults import tie_faults

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


async def scale(here: CommandedNode, command: Command, deployment: Deployment) -> DeployReply:
    """As in a deploy, a service that gets several replicas leaves its group."""
    state = deployment.state
    spec = checked_scale(state, command["services"])
    if any(service.group for service in state.services.values()):
        from gary.core.commands.deploy.gathering import known_hosts
        from gary.core.commands.deploy.replicated_groups import plan_groups
        from gary.core.commands.volumes.mounts.path_search import PathSearchResult

        spec, _ = plan_groups(state, spec, known_hosts(here, command, deployment.id, state), PathSearchResult())
    return await change(here, deployment, spec, command)


def checked_scale(state: State, counts: Mapping[str, int]) -> Spec:
    """Return the spec with these numbers of replicas, and without groups. Raises ``CommandError``."""
    assert state.spec is not None
    ungrouped = {name: "" for name, service in state.services.items() if service.group}
    try:
        spec = scaled(with_groups(state.spec, ungrouped), counts)
    except SpecError as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary status' lists the services") from error
    before = started(state.spec, state.services)
    for fault in (*divided_data_faults(spec, before, stored_data(state)), *tie_faults(spec, before)):
        raise CommandError(
            ErrorCode.REFUSED, f"cannot scale {state.name}: {fault.reason}", f"{fault.hint}; then deploy"
        )
    return spec
