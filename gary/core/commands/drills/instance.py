"""Creates the instance of a drill: an isolated deployment that only this node stores."""

from __future__ import annotations

from collections.abc import Mapping

from gary.core.commands.command import Command
from gary.core.commands.deploy.generations import DURABLE_WAIT_S, first_document, store_new
from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.deploy.spec_checks import check_spec
from gary.core.commands.isolation_guard import checked_isolation
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.restored_jobs import split_done_jobs
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot
from gary.spec import Spec
from gary.spec.drills import Drill, digest

_TOKEN_SIZE_BYTES = 4


def new_drill(here: CommandedNode, original: Deployment, *, is_kept: bool) -> Drill:
    assert original.state.effective is not None
    instance = digest(original.state.effective.instance)
    return Drill(original.name, here.node, here.random_hex(_TOKEN_SIZE_BYTES), instance, is_kept)


async def create_drill(
    here: CommandedNode, command: Command, drill: Drill, spec: Spec, hostnames: Mapping[Slot, str]
) -> Deployment:
    """Isolate ``spec`` and deploy it. The instance may exist even if this raises ``CommandError`` or is cancelled."""
    id, spec = here.enrolment.id_of(drill.name), checked_isolation(spec, drill).spec
    failure = f"cannot drill {drill.original}"
    if id in here.deployments or set(here.cluster.responsible(id)) - {here.node} or id in here.losses.lost():
        hint = "'gary ps' lists the deployments"
        raise CommandError(ErrorCode.NAME_TAKEN, f"{failure}: the name {drill.name!r} is taken", hint)
    if here.networks.lacking([here.node]):
        message = f"{failure}: {here.settings.name} has no private networks, which isolate a drill"
        raise CommandError(ErrorCode.REFUSED, message, "'gary doctor' on that host shows why")
    if (engine := here.engines.main_engine()) is not None and engine.ignores_networks:
        message = f"{failure}: the container engine on {here.settings.name} cannot isolate a drill in private networks"
        raise CommandError(ErrorCode.REFUSED, message, "drills need Docker")
    spec, done_jobs = split_done_jobs(spec)
    checked = await check_spec(here, command, None, spec)
    document = first_document(here, id, checked, done_jobs, None, DeployPlan(spec, hostnames), command)
    deployment, change = store_new(here, id, document)
    await here.tasks.timeout(deployment.sync.durable(change, lambda: 1), DURABLE_WAIT_S)
    return deployment
